//! Reads the configuration again while the worker runs. Only prices, hours and `ssh` take effect.

use std::collections::BTreeMap;

use ciro_base::operator_files;
use toml::Value;

use super::Settings;
use crate::config::{File, Layered};

impl Settings {
    /// Returns the new settings, and the changed keys that need a restart. Blocks.
    pub(crate) fn read_again(&self) -> Result<(Self, Vec<String>), String> {
        let args = self.args.as_ref().ok_or("this worker has no configuration to read")?;
        let layered = Layered::read(args.config.as_deref(), operator_files::variables(), args.flags());
        let new = layered.and_then(|layered| Self::check(&layered)).map_err(|error| error.to_string())?;
        if priced_models(&self.file) != priced_models(&new.file) {
            return Err("other models have prices than at the start, and that needs a restart".to_owned());
        }
        let (before, after) = (keys(&self.file), keys(&new.file));
        let mut changed: Vec<&String> =
            before.keys().chain(after.keys().filter(|key| !before.contains_key(*key))).collect();
        changed.retain(|key| before.get(*key) != after.get(*key) && !is_reloaded(key));
        Ok((new, changed.into_iter().cloned().collect()))
    }

    /// [`Self::set_prices`] must follow.
    pub(crate) fn take_reloaded(&mut self, new: Self) {
        self.declare_ssh(&new.file);
        for (kind, terms) in &mut self.terms {
            new.terms.get(kind).into_iter().for_each(|new| terms.rates = new.rates.clone());
        }
        let features = new.price_list.features().map(str::to_owned);
        self.capabilities.replace_features(|feature| self.price_list.features().any(|old| old == feature), features);
        self.price_list = new.price_list;
        self.owner.hours = new.owner.hours;
        self.owner.run_past_hours = new.owner.run_past_hours;
        self.owner.hands_back_after_hours = new.owner.hands_back_after_hours;
    }
}

/// These names also decide which models are offered.
fn priced_models(file: &File) -> Vec<&String> {
    file.jobs.values().filter_map(|job| job.server.as_ref()).flat_map(|server| server.prices.keys()).collect()
}

fn is_reloaded(key: &str) -> bool {
    let is_price = key.split('.').any(|part| part.starts_with("price"));
    let is_ssh = matches!(key.split('.').collect::<Vec<_>>()[..], ["jobs", _, "ssh"]);
    is_price || is_ssh || (key.starts_with("worker.") && key.ends_with("hours")) || key == "limits.refused_clients"
}

/// Each value by its whole key, such as `jobs.sha256.command`.
fn keys(file: &File) -> BTreeMap<String, Value> {
    let (mut all, mut left) = (BTreeMap::new(), Vec::from_iter(Value::try_from(file).map(|it| (String::new(), it))));
    while let Some((key, value)) = left.pop() {
        match value {
            Value::Table(table) => left.extend(table.into_iter().map(|(name, value)| (format!("{key}.{name}"), value))),
            value => _ = all.insert(key.trim_start_matches('.').to_owned(), value),
        }
    }
    all
}
