//! Reads the node's [layers] of configuration, and checks each setting against the table of keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ciro_base::layers::{self, Layers, Origin, Setting};
use ciro_base::operator_files;
use ciro_base::secret::redacted;
use ciro_base::text_input::{self, line_of};
use toml::de::{DeTable, DeValue};
use toml::{Table, Value};

use super::key::{Key, Kind, Rule};
use super::schema::{self, SECTIONS, keys};
use super::{Environment, Error};

/// The sources of the configuration. Later ones win.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub file: Option<PathBuf>,
    /// Environment variables. Those that do not begin with `CIRO__` are ignored.
    pub variables: Vec<(String, String)>,
    /// The flag `--environment`.
    pub environment: Option<Environment>,
    /// Pairs of `section.key` and value, from `--set` and from flags that stand for a key.
    pub flags: Vec<(String, String)>,
}

/// Every key's value and origin.
#[derive(Clone, Debug)]
pub struct Layered(Layers);

impl Layered {
    /// # Errors
    ///
    /// All settings that are unreadable, unknown or out of range.
    pub(super) fn read(sources: &Sources) -> Result<Self, Error> {
        let mut settings = match &sources.file {
            Some(path) => read_file(path).map_err(|problem| Error(vec![problem]))?,
            None => vec![],
        };
        settings.extend(layers::variables("CIRO__", sources.variables.clone()));
        settings.extend(flags(sources));

        let mut problems = vec![];
        let mut layers = Layers::default();
        for setting in settings {
            match accept(&setting.key(), &setting.value, &setting.origin) {
                Ok((key, value)) => _ = layers.set(&Setting::new(key.path, value, setting.origin)),
                Err(problem) => problems.push(problem),
            }
        }
        if !problems.is_empty() {
            return Err(Error(problems));
        }
        let environment = layers.value("environment").and_then(|value| value.as_str()?.parse().ok());
        for key in keys() {
            if layers.value(key.path).is_none() {
                layers.set(&Setting::new(key.path, key.default_in(environment.unwrap_or_default()), Origin::Default));
            }
        }
        Ok(Self(layers))
    }

    pub(super) fn table(&self) -> &Table {
        &self.0.table
    }

    pub(super) fn value(&self, path: &str) -> Option<&Value> {
        self.0.value(path)
    }

    /// Whether any value comes from the file.
    pub fn uses_file(&self) -> bool {
        self.0.origins.values().any(|origin| matches!(origin, Origin::File { .. }))
    }

    pub fn origin(&self, path: &str) -> Origin {
        self.0.origins.get(path).cloned().unwrap_or(Origin::Default)
    }

    /// The whole configuration as TOML, without credentials, with the origin of each value.
    pub fn print(&self) -> String {
        let mut text = String::new();
        let mut section = "";
        for key in keys() {
            let Some(value) = self.value(key.path) else { continue };
            if key.section() != section {
                section = key.section();
                text += &format!("\n[{section}]\n");
            }
            text += &format!("{} = {}  # {}\n", key.name(), shown(key, value), self.origin(key.path));
        }
        text
    }
}

fn shown(key: &Key, value: &Value) -> String {
    match value {
        Value::String(secret) if key.secret => Value::String(redacted(secret)).to_string(),
        Value::Array(secrets) if key.secret => {
            let redacted = |secret: &Value| Value::String(redacted(secret.as_str().unwrap_or_default()));
            Value::Array(secrets.iter().map(redacted).collect()).to_string()
        }
        _ => value.to_string(),
    }
}

fn read_file(path: &Path) -> Result<Vec<Setting>, String> {
    let shown = path.display();
    let bytes = operator_files::read(path).map_err(|error| {
        format!("{shown}: cannot be read: {error}; `ciro-coordinator generate-config` writes an example")
    })?;
    let (source, table) =
        text_input::parse_toml(&bytes).map_err(|error| format!("{shown}:{}: {}", error.line, error.detail))?;
    let mut lines = BTreeMap::new();
    if let Ok(spans) = DeTable::parse(&source) {
        note_lines("", spans.get_ref(), &source, &mut lines);
    }
    let mut values = vec![];
    flatten("", &table, &mut |key, value| values.push((lines.get(&key).copied().unwrap_or(1), key, value.clone())));
    values.sort_by_key(|(line, _, _)| *line);
    let origin = |line| Origin::File { path: path.to_owned(), line };
    Ok(values.into_iter().map(|(line, key, value)| Setting::new(&key, value, origin(line))).collect())
}

fn join(parent: &str, key: &str) -> String {
    if parent.is_empty() { key.to_owned() } else { format!("{parent}.{key}") }
}

fn note_lines(parent: &str, table: &DeTable<'_>, source: &str, lines: &mut BTreeMap<String, usize>) {
    for (key, value) in table {
        let path = join(parent, key.get_ref());
        lines.insert(path.clone(), line_of(source, key.span().start));
        if let DeValue::Table(inner) = value.get_ref() {
            note_lines(&path, inner, source, lines);
        }
    }
}

/// Calls `leaf` for every value that is not a section.
fn flatten(parent: &str, table: &Table, leaf: &mut impl FnMut(String, &Value)) {
    for (key, value) in table {
        let path = join(parent, key);
        match value {
            Value::Table(inner) if is_section(&path) => flatten(&path, inner, leaf),
            _ => leaf(path, value),
        }
    }
}

fn is_section(path: &str) -> bool {
    SECTIONS.iter().any(|(name, _)| *name == path)
}

fn flags(sources: &Sources) -> Vec<Setting> {
    let mut settings = vec![];
    if let Some(environment) = sources.environment {
        settings.push(Setting::new("environment", environment.as_str(), Origin::Flag("--environment".to_owned())));
    }
    for (key, text) in &sources.flags {
        settings.push(Setting::new(key, text_input::without_line_end(text), Origin::Flag(format!("--set {key}"))));
    }
    settings
}

/// Validates a setting. The error says what is wrong and what is expected.
fn accept(path: &str, value: &Value, origin: &Origin) -> Result<(&'static Key, Value), String> {
    let key = schema::find(path).ok_or_else(|| format!("{origin}: {}", unknown(path)))?;
    match read(key, value) {
        Ok(value) => Ok((key, value)),
        // The usual message would show the list with its secrets.
        Err(_) if key.secret && matches!(key.kind, Kind::List(_)) => {
            Err(format!("{origin}: {path}: an item of the list is not valid"))
        }
        Err(expected) => Err(format!("{origin}: {path} = {}: {expected}", shown_refused(key, value))),
    }
}

/// A refused secret is hidden completely, because only a valid URL can be shown without its credentials.
fn shown_refused(key: &Key, value: &Value) -> String {
    if key.secret { "(hidden)".to_owned() } else { value.to_string() }
}

fn unknown(path: &str) -> String {
    if is_section(path) {
        return format!("{path} is a section: write [{path}] and its keys below");
    }
    let lower = path.to_lowercase().replace('-', "_");
    if is_section(&lower) {
        return format!("unknown section {path}; did you mean [{lower}]?");
    }
    if let Some(key) = schema::find(&lower) {
        return format!("unknown key {path}; did you mean {}?", key.path);
    }
    let last = path.rsplit('.').next().unwrap_or(path);
    if let Some(meant) = likely_key(path, last) {
        return format!("unknown key {path}; did you mean {meant}?");
    }
    let nearest = keys()
        .map(|key| (dissimilarity(path, last, key), key.path))
        .min()
        .filter(|(edits, _)| *edits <= (last.len() / 3).max(2));
    match nearest {
        Some((_, nearest)) => format!("unknown key {path}; did you mean {nearest}?"),
        None => format!("unknown key {path}; `ciro-coordinator generate-config` writes a file with all keys"),
    }
}

/// The key that was probably meant: a common synonym, or the only key of the section whose name contains this word.
fn likely_key(path: &str, last: &str) -> Option<&'static str> {
    let section = path.strip_suffix(last)?.strip_suffix('.')?;
    let address = ["port", "host", "address", "listen", "addr"].contains(&last);
    if section == "api" && address {
        return Some("api.bind");
    }
    let mut alike = keys().filter(|key| key.section() == section && key.name().split('_').any(|word| word == last));
    match (alike.next(), alike.next()) {
        (Some(only), None) => Some(only.path),
        _ => None,
    }
}

/// How unlikely it is that `path`, whose last part is `last`, was meant to be `key`.
fn dissimilarity(path: &str, last: &str, key: &Key) -> usize {
    let edits = strsim::levenshtein(path, key.path).min(strsim::levenshtein(last, key.name()));
    let part_of_it = path.len() > last.len() && key.path.starts_with(path);
    if part_of_it { edits.min(1) } else { edits }
}

/// Converts a value, in any of its spellings, to the type of the key and validates it. The error says what is expected.
fn read(key: &Key, value: &Value) -> Result<Value, String> {
    let spelled = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match key.kind {
        Kind::Bool => {
            text_input::parse_bool(&spelled).map(Value::Boolean).ok_or_else(|| "expected true or false".to_owned())
        }
        Kind::Integer { min, max } => {
            let number = text_input::parse_integer(key.path, &spelled).filter(|number| (min..=max).contains(number));
            number.map(Value::Integer).ok_or_else(|| {
                let unit = text_input::unit_name(key.path).map(|unit| format!(" ({unit})")).unwrap_or_default();
                format!("expected a whole number from {min} to {max}{unit}")
            })
        }
        Kind::Text(rule) if value.is_str() => read_text(rule, &spelled).map_err(str::to_owned),
        Kind::Text(_) => Err("expected a text in quotes".to_owned()),
        Kind::List(rule) => {
            let items = if value.is_str() { text_input::parse_list(&spelled) } else { value.as_array().cloned() };
            let items = items.ok_or_else(|| "expected a list, e.g. [\"a\", \"b\"]".to_owned())?;
            items.iter().map(|item| read_item(rule, item)).collect::<Result<_, _>>().map(Value::Array)
        }
    }
}

/// The first spelling that the rule accepts. The error is about the text itself.
fn read_text(rule: Rule, text: &str) -> Result<Value, &'static str> {
    let accepted = text_input::spellings(text).into_iter().find(|spelling| rule(spelling).is_ok());
    accepted.map(Value::String).ok_or_else(|| rule(text).err().unwrap_or_default())
}

fn read_item(rule: Rule, item: &Value) -> Result<Value, String> {
    let text = item.as_str().ok_or("expected a list of texts")?;
    read_text(rule, text).map_err(|expected| format!("{text:?}: {expected}"))
}
