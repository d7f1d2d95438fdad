//! Generates a complete, commented configuration file for an environment.

use super::Environment;
use super::key::Key;
use super::schema::{SECTIONS, keys};

/// Maximum width of a comment line.
const WIDTH: usize = 100;

/// All keys with their meanings and the environment's defaults, as TOML.
pub fn generate(environment: Environment) -> String {
    let mut text = format!(
        "# ciro-coordinator, {environment}. Written by `ciro-coordinator generate-config {environment} PATH`.\n\
         #\n\
         # Every key is here with its default; a key that is left out has the same value.\n\
         # A variable CIRO__SECTION__KEY (CIRO__NETWORK__P2P_PORT=4002) wins over this file, a flag\n\
         # (--set network.p2p_port=4002) over both. Lists in variables and flags: comma separated.\n"
    );
    text += &section(environment, "");
    for (name, doc) in SECTIONS {
        text += &format!("\n{}[{name}]\n", comment(doc));
        text += section(environment, name).trim_start_matches('\n');
    }
    text
}

fn section(environment: Environment, name: &str) -> String {
    keys().filter(|key| key.section() == name).map(|key| entry(environment, key)).collect()
}

fn entry(environment: Environment, key: &Key) -> String {
    format!("\n{}{} = {}\n", comment(key.doc), key.name(), key.default_in(environment))
}

/// Formats a text as comment lines.
fn comment(text: &str) -> String {
    let mut lines = vec!["#".to_owned()];
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < WIDTH => *line += &format!(" {word}"),
            _ => lines.push(format!("# {word}")),
        }
    }
    lines.join("\n") + "\n"
}
