//! The commands that decide which people and workers may take part, and show who did what.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod audit;
mod budget;
mod confirmation;
pub(crate) mod invite;
pub(crate) mod token;
pub(crate) mod trust;
pub(crate) mod uninvite;
mod wheel;
