//! Conversion between our types and those of the `starknet` crate.

use ciro_domain::basics::felt::Felt;
use ciro_domain::money::chain::Call;
use starknet_core::types::{Call as StarknetCall, Felt as StarknetFelt};

pub(super) fn to_starknet(felt: Felt) -> StarknetFelt {
    StarknetFelt::from_bytes_be(&felt.to_bytes())
}

pub(super) fn from_starknet(felt: StarknetFelt) -> Felt {
    // Both types only hold numbers below the prime.
    Felt::from_bytes(felt.to_bytes_be()).unwrap_or_default()
}

pub(super) fn all_from_starknet(felts: &[StarknetFelt]) -> Vec<Felt> {
    felts.iter().copied().map(from_starknet).collect()
}

pub(super) fn call(call: &Call) -> StarknetCall {
    StarknetCall {
        to: to_starknet(call.to),
        selector: to_starknet(call.selector),
        calldata: call.calldata.iter().copied().map(to_starknet).collect(),
    }
}
