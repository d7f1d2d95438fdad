//! Checkpoints: the outputs of a paused job as an archive, and that archive as the outputs of the next attempt.
//!
//! A [`Stage`] has a copy of each file, and decides which open files are saved. A [`Packed`] archive reads from those
//! copies, so a worker needs the space of the outputs only once more. After the job's end, it can read from the directory
//! itself. The archive is an ordinary one, in which links are copies. After its end comes a [`list`] of the links and of
//! the order of the modification times, which [`restore`] uses.
//!
//! All functions block.

mod copy;
mod list;
mod open_files;
mod packed;
mod stage;
#[cfg(test)]
mod tests;

pub use self::list::{is_checkpoint, restore};
pub use self::packed::Packed;
pub use self::stage::{Listing, Need, Stage, Writing};
