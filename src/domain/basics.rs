//! Values and containers that all other folders need: ids, time, feature levels, encoding. It uses none.

#[macro_use]
mod named_enum;

pub mod boxed_default;
pub(crate) mod cow_map;
pub(crate) mod encoding;
pub mod feature_level;
pub mod felt;
pub mod ids;
pub mod plural;
pub mod time;
