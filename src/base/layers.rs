//! The layers of a configuration, for node and worker: a file, then variables, then flags. A later layer wins.
//!
//! Each value keeps its origin, so that a message can say where to change it. The programs themselves know their keys,
//! and check the values.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use toml::{Table, Value};

use crate::text_input::without_line_end;

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    File { path: PathBuf, line: usize },
    Variable(String),
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// The value that one layer gives to one key.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The sections, and then the name of the key.
    pub path: Vec<String>,
    pub value: Value,
    pub origin: Origin,
}

impl Setting {
    /// `key` has dots between its parts.
    pub fn new(key: &str, value: impl Into<Value>, origin: Origin) -> Self {
        Self { path: key.split('.').map(str::to_owned).collect(), value: value.into(), origin }
    }

    pub fn key(&self) -> String {
        self.path.join(".")
    }
}

/// The texts of the variables `<prefix>SECTION__KEY`. They are sorted, so that errors have a fixed order.
pub fn variables(prefix: &str, all: impl IntoIterator<Item = (String, String)>) -> Vec<Setting> {
    let mut settings = vec![];
    for (name, text) in all {
        let Some(path) = name.strip_prefix(prefix) else { continue };
        let path = path.split("__").map(str::to_lowercase).collect();
        settings.push(Setting { path, value: without_line_end(&text).into(), origin: Origin::Variable(name) });
    }
    settings.sort_by_key(Setting::key);
    settings
}

/// The merged values, and the origins of those that were set.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    pub table: Table,
    pub origins: BTreeMap<String, Origin>,
}

impl Layers {
    /// Sets a key, and adds the sections that are missing. Returns false if a value stands in the place of a section.
    pub fn set(&mut self, setting: &Setting) -> bool {
        let Some((name, sections)) = setting.path.split_last() else { return false };
        let mut table = &mut self.table;
        for section in sections {
            let Value::Table(inner) = table.entry(section).or_insert(Table::new().into()) else { return false };
            table = inner;
        }
        table.insert(name.clone(), setting.value.clone());
        self.origins.insert(setting.key(), setting.origin.clone());
        true
    }

    pub fn value(&self, key: &str) -> Option<&Value> {
        let mut parts = key.split('.');
        let outermost = self.table.get(parts.next()?)?;
        parts.try_fold(outermost, |section, part| section.get(part))
    }
}
