//! The description of one key, and the functions with which the tables of keys are written.

use toml::Value;

use super::Environment;

/// The type and range of a value.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Bool,
    Integer { min: i64, max: i64 },
    Text(Rule),
    List(Rule),
}

/// Checks a text. The error says what is expected.
pub(super) type Rule = fn(&str) -> Result<(), &'static str>;

/// A default value that can be written in a constant table.
#[derive(Clone, Copy)]
pub(super) enum Const {
    Bool(bool),
    Integer(i64),
    Text(&'static str),
    List(&'static [&'static str]),
}

#[derive(Clone, Copy)]
pub(super) enum Default {
    Always(Const),
    By(fn(Environment) -> Const),
}

pub(super) struct Key {
    /// `section.key`, or `key` at the top level.
    pub path: &'static str,
    pub kind: Kind,
    pub default: Default,
    /// The value may contain credentials, so it is never shown completely.
    pub secret: bool,
    pub doc: &'static str,
}

impl Key {
    pub fn default_in(&self, environment: Environment) -> Value {
        let plain = match self.default {
            Default::Always(plain) => plain,
            Default::By(choose) => choose(environment),
        };
        match plain {
            Const::Bool(value) => Value::Boolean(value),
            Const::Integer(value) => Value::Integer(value),
            Const::Text(value) => Value::String(value.to_owned()),
            Const::List(values) => {
                Value::Array(values.iter().map(|value| Value::String((*value).to_owned())).collect())
            }
        }
    }

    pub fn section(&self) -> &'static str {
        self.path.split_once('.').map_or("", |(section, _)| section)
    }

    pub fn name(&self) -> &'static str {
        self.path.split_once('.').map_or(self.path, |(_, name)| name)
    }
}

pub(super) const fn integer(path: &'static str, min: i64, max: i64, default: i64, doc: &'static str) -> Key {
    Key { path, kind: Kind::Integer { min, max }, default: always(Const::Integer(default)), secret: false, doc }
}

pub(super) const fn flag(path: &'static str, default: Default, doc: &'static str) -> Key {
    Key { path, kind: Kind::Bool, default, secret: false, doc }
}

pub(super) const fn word(path: &'static str, rule: Rule, default: Default, doc: &'static str) -> Key {
    Key { path, kind: Kind::Text(rule), default, secret: false, doc }
}

pub(super) const fn list(path: &'static str, rule: Rule, default: &'static [&'static str], doc: &'static str) -> Key {
    Key { path, kind: Kind::List(rule), default: always(Const::List(default)), secret: false, doc }
}

pub(super) const fn hidden(mut key: Key) -> Key {
    key.secret = true;
    key
}

pub(super) const fn always(plain: Const) -> Default {
    Default::Always(plain)
}

pub(super) const ON: Default = always(Const::Bool(true));
pub(super) const OFF: Default = always(Const::Bool(false));
pub(super) const EMPTY: Default = always(Const::Text(""));
