//! What people type, and how answers are shown to them and to programs.

pub(crate) mod flags;
pub(crate) mod output;
pub(crate) mod screen;
pub(crate) mod suggested;
pub(crate) mod terminal_text;
pub(crate) mod typed;
pub(crate) mod views;
