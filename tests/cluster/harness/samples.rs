//! Data that releases have stored, and the comparison of their answers with today's.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::programs::run;

pub fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/integration/stored_data/{name}.tar.gz"))
}

pub fn unpack(name: &str, dir: &Path) {
    // With --touch, the worker's logs are not too old to be kept.
    run(Command::new("tar").args(["--touch", "--no-same-owner", "-xzf"]).arg(path(name)).current_dir(dir));
}

/// Keys are not part of a sample, so they are made of constants.
pub fn write_key(path: &Path, byte: u8) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path).unwrap();
    file.write_all(hex::encode([byte; 32]).as_bytes()).unwrap();
}

/// Later versions may add fields, and nothing else.
pub fn assert_contains(now: &Value, then: &Value, place: &str) {
    match then {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| assert_contains(&now[name], value, &format!("{place}.{name}")));
        }
        Value::Array(items) => {
            assert_eq!(now.as_array().map(Vec::len), Some(items.len()), "{place}");
            items.iter().enumerate().for_each(|(at, item)| assert_contains(&now[at], item, &format!("{place}[{at}]")));
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}
