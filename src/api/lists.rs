//! The shared parts of the routes that return lists: pages and their cursors, the search by text, and CSV.

pub mod csv;
pub mod end_cursor;
pub mod pagination;
pub mod search;
