//! Compares encoded records byte for byte, and runs the duty against a broker with a log of its own.

mod delivery;
mod exactly;
mod first;
mod fixture;
mod letters;
mod published_seq;
mod records;
mod refused;
