//! Typed values, and the display of answers for people and for programs.

pub(crate) mod flags;
pub(crate) mod output;
pub(crate) mod screen;
pub(crate) mod suggested;
pub(crate) mod terminal_text;
pub(crate) mod typed;
pub(crate) mod views;
