//! Values that completions and help suggest. Other values are sent to the node, which may support more.

use std::ffi::OsStr;

use ciro_config::Environment;
use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};

#[derive(Clone, Copy, Debug)]
pub struct Suggested(pub &'static [&'static str]);

impl TypedValueParser for Suggested {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().map(|value| PossibleValue::new(*value))))
    }
}

/// Reads an environment's name.
pub fn environment() -> impl TypedValueParser<Value = Environment> {
    Suggested(&["development", "staging", "production", "test"]).try_map(|name| name.parse::<Environment>())
}
