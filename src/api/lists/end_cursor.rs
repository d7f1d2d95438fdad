//! The cursor of lists that are ordered by the ends of jobs: the time of an end, and the job's id.

use ciro_domain::state::ends::EndKey;
use ciro_domain::{JobId, Timestamp};

use super::pagination::after;
use crate::request::Request;

pub const CURSOR_BYTES: usize = 24;

/// The position in the request's cursor.
pub fn position(request: &Request) -> Option<EndKey> {
    after(request).map(key_of)
}

pub fn cursor_of(key: EndKey) -> [u8; CURSOR_BYTES] {
    let mut cursor = [0; CURSOR_BYTES];
    cursor[..8].copy_from_slice(&key.at.0.to_be_bytes());
    cursor[8..].copy_from_slice(&key.id.0);
    cursor
}

pub fn key_of(cursor: [u8; CURSOR_BYTES]) -> EndKey {
    let at = Timestamp(u64::from_be_bytes(std::array::from_fn(|place| cursor[place])));
    EndKey { at, id: JobId(std::array::from_fn(|place| cursor[8 + place])) }.min(EndKey::MAX)
}
