//! Tests the client with a real node, and its transport with endpoints that misbehave.
//!
//! The node is starknet-devnet: `CIRO_TEST_DEVNET=PATH_OF_ITS_BINARY cargo unit ciro-chain -- --ignored`. Each test
//! starts its own.

mod failures;
mod lag;
mod settling;
mod sites;
mod transport;
