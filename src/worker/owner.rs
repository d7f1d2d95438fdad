//! The status that the machine's owner sees, and the owner's orders.

pub(crate) mod activity;
pub mod control;
pub(crate) mod gate;
pub mod hours;
pub mod kept_saves;
pub(crate) mod monitor;
pub mod status;
pub mod survey;
pub(crate) mod trial;
