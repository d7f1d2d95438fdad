//! Tests of credits and frames, without a network.
