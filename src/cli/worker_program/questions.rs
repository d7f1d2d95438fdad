//! Builds a worker's configuration from answers. Each answer is checked as the worker checks its file at the start.
//!
//! A flag answers its question. After a wrong answer on a terminal the question is repeated; elsewhere the command ends.

use std::io::{IsTerminal, Write};

use ciro_base::text_input::{self, bare};
use ciro_domain::Price;
use ciro_domain::money::currency::Amount;
use ciro_worker::Settings;
use ciro_worker::config::{Error, Layered};
use ciro_worker::owner::status::Market;
use toml::{Table, Value};

use crate::error::{Failure, Kind, printable};
use crate::money::currency::Money;
use crate::terminal::output::say;

#[derive(Clone, Default)]
pub(super) struct Draft(pub Table);

impl Draft {
    pub fn get(&self, section: &str, key: &str) -> Option<&Value> {
        self.0.get(section)?.get(key)
    }

    pub fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        if let Value::Table(section) = self.0.entry(section).or_insert_with(|| Table::new().into()) {
            section.insert(key.to_owned(), value.into());
        }
    }

    /// Unlike the worker, this refuses more than the machine has.
    pub fn check(&self) -> Result<Settings, String> {
        let layered = Layered::merge(String::new(), self.0.clone(), [], vec![]);
        let settings = layered.and_then(|layered| Settings::check(&layered)).map_err(|error| match error {
            Error::Key { detail, .. } => detail,
            other => other.to_string(),
        })?;
        settings.shortfalls.first().cloned().map_or(Ok(settings), Err)
    }
}

pub(super) struct Interview {
    pub draft: Draft,
    pub takes_defaults: bool,
}

/// The name of a flag, and its value if it was given.
pub(super) type Flag<'a> = (&'a str, &'a Option<String>);

impl Interview {
    /// Runs `questions`. If `is_skipped`, those without a flag take their defaults.
    pub fn skipping<T>(&mut self, is_skipped: bool, questions: impl FnOnce(&mut Self) -> T) -> T {
        let usual = self.takes_defaults;
        self.takes_defaults |= is_skipped;
        let answers = questions(self);
        self.takes_defaults = usual;
        answers
    }

    /// Asks until `enter` accepts the answer and leaves a valid draft. Returns what `enter` did.
    pub fn ask<T>(
        &mut self,
        question: &str,
        (flag, given): Flag<'_>,
        default: &str,
        enter: impl Fn(&mut Draft, &str) -> Result<T, String>,
    ) -> Result<T, Failure> {
        let is_asked = given.is_none() && !self.takes_defaults;
        loop {
            let answer = if is_asked { prompt(question, default)? } else { given.clone() };
            let mut draft = self.draft.clone();
            let entered = enter(&mut draft, answer.as_deref().map_or(default, bare));
            match entered.and_then(|value| draft.check().and(Ok(value))) {
                Ok(value) => {
                    self.draft = draft;
                    return Ok(value);
                }
                Err(problem) if is_asked && std::io::stdin().is_terminal() => {
                    say(&format!("  {}", printable(&problem)))
                }
                Err(problem) => return Err(Failure::usage(format!("{flag}: {problem}"))),
            }
        }
    }

    /// `usual` is the default, or the reason for which there is none. `enter` gets the amount as the configuration has it.
    pub fn ask_price(
        &mut self,
        question: &str,
        flag: Flag<'_>,
        usual: Result<Price, &str>,
        market: &Market,
        enter: impl Fn(&mut Draft, String),
    ) -> Result<Price, Failure> {
        let default = usual.map(|usual| market.show(usual)).unwrap_or_default();
        let example = market.currency.as_ref().filter(|_| default.is_empty());
        let example = example.map(|unit| format!(", such as 0.30 {}", unit.symbol())).unwrap_or_default();
        self.ask(&format!("{question}{example}"), flag, &default, |draft, answer| {
            if let (Err(why), "") = (usual, answer) {
                return Err(why.to_owned());
            }
            let amount = answer.parse::<Amount>().map_err(|error| error.to_string())?;
            enter(draft, amount.to_string());
            // Somebody who answers 2 hardly means 2 of the smallest unit, also of a token.
            Money { currency: market.currency.clone(), is_unit: market.is_unit || flag.1.is_none() }.units(&amount)
        })
    }
}

/// Only a person at a terminal is asked.
pub(super) fn confirms(question: &str) -> bool {
    let is_yes = |answer: String| answer.trim().to_lowercase().starts_with('y');
    !std::io::stdin().is_terminal() || prompt(question, "no").ok().flatten().is_some_and(is_yes)
}

/// Returns `None` for an empty answer, and at the end of a pipe.
pub(super) fn prompt(question: &str, default: &str) -> Result<Option<String>, Failure> {
    let default = if default.is_empty() { String::new() } else { format!(" [{default}]") };
    write!(std::io::stderr(), "{question}{default}: ")?;
    let mut line = String::new();
    let is_end = std::io::stdin().read_line(&mut line)? == 0;
    if !std::io::stdin().is_terminal() {
        say(&printable(line.trim()));
    } else if is_end {
        return Err(Failure::new(Kind::Interrupted, "no answer; nothing was written"));
    }
    Ok(Some(line).filter(|line| !line.trim().is_empty()))
}

/// The items of an answer with commas.
pub(super) fn list(answer: &str) -> Vec<&str> {
    answer.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

pub(super) fn is_yes(answer: &str) -> Result<bool, &'static str> {
    match answer {
        "y" | "Y" => Ok(true),
        "n" | "N" => Ok(false),
        word => text_input::parse_bool(word).ok_or("expected yes or no"),
    }
}
