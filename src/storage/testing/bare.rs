//! For tests: sled with only its own flush, which is not enough; see [`crate::sync`].

use std::path::Path;

fn config(path: &Path) -> sled::Config {
    sled::Config::new().path(path).segment_size(4 << 20).flush_every_ms(None)
}

/// Inserts and flushes entries one by one, and calls `flushed` after each flush.
pub fn fill(path: &Path, count: usize, mut flushed: impl FnMut(usize)) {
    let db = config(path).open().unwrap();
    for n in 1..=count {
        db.insert(n.to_be_bytes(), vec![7; 300]).unwrap();
        db.flush().unwrap();
        flushed(n);
    }
    // Closing the database would sync it.
    std::mem::forget(db);
}

/// The number of entries; 0 if the database can not be opened.
pub fn count(path: &Path) -> usize {
    config(path).open().map_or(0, |db| db.len())
}
