//! Writes `docs/reference/command-line.md` from the definitions of the commands, and tests that the page is up to date
//! and every argument has a description. It does the same for the table of options in `docs/reference/jobs.md`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ciro_base::testing::{cell, hold, made_by, wrap};
use ciro_submission::combinations::{RULES, Relation};
use ciro_worker::config::args::Args as Worker;
use clap::{Arg, ArgAction, Command, CommandFactory};

use super::Cli;

const INTRODUCTION: &str = "\
All commands and options of both programs; `--help` shows the same. The options of
`ciro-coordinator` itself may stand before or after the command. Where a command takes inputs, a
spec, a module or a receipt, `-` is standard input, and a pipe such as `<(…)` or `/dev/stdin` works.
";

#[test]
fn the_manual_describes_every_command() {
    let mut page = format!("# Command line\n\n{}\n{INTRODUCTION}", made_by("command-line"));
    for mut program in [Cli::command(), Worker::command()] {
        program.build();
        describe(&program, program.get_name(), 2, &mut page, &mut Described::new());
    }
    hold("docs/reference/command-line.md", &page);
}

#[test]
fn the_manual_has_every_rule_between_the_options_of_a_job() {
    const START: &str = "<!-- This table is written by UPDATE_GOLDENFILES=1 cargo t --lib manual:: -->\n\n";
    let page = include_str!("../../../docs/reference/jobs.md");
    let (before, rest) = page.split_once(START).unwrap();
    let (_, after) = rest.split_once("\n\n").unwrap();
    hold("docs/reference/jobs.md", &format!("{before}{START}{}\n{after}", table_of_combinations()));
}

fn table_of_combinations() -> String {
    let mut options: Vec<&str> = RULES.iter().map(|rule| rule.option.name).collect();
    options.sort_unstable_by_key(|name| name.replace('`', ""));
    options.dedup();
    let mut table = "| a job with | needs | cannot have |\n|---|---|---|\n".to_owned();
    for option in options {
        let needed = related(option, Relation::Needs);
        let excluded = related(option, Relation::Excludes);
        writeln!(table, "| {option} | {needed} | {excluded} |").unwrap();
    }
    table
}

fn related(option: &str, relation: Relation) -> String {
    let rules = RULES.iter().filter(|rule| rule.option.name == option && rule.relation == relation);
    rules.map(|rule| rule.other.name).collect::<Vec<_>>().join(", ")
}

/// The heading of a flattened group of options must not apply to the options after the group.
#[test]
fn headings_apply_only_to_their_own_options() {
    fn check(command: &Command) {
        for arg in command.get_arguments() {
            let Some(heading) = arg.get_help_heading() else { continue };
            let own: &[&str] = match heading {
                topic if crate::submit::help::is_topic(topic) => continue,
                "Reaching a cluster" => &["node", "token_file", "client_certificate", "local", "patience", "json"],
                "Reaching Kafka" => &["bootstrap", "config", "environment", "set"],
                "Reaching the chain" => {
                    &["rpc_url", "account", "keystore", "password_file", "config", "environment", "set"]
                }
                "The vault" => &["vault", "job_manager", "notice_secs", "min_deposit"],
                "Your account" => &["rpc_url", "keystore", "password_file", "account"],
                "Simulation" => &["simulate", "simulate_seed", "simulate_price_spread", "simulate_dishonest"],
                other => panic!("{other} is not known to this test"),
            };
            let id = arg.get_id().as_str();
            assert!(own.contains(&id), "{}: {id} stands under {heading}", command.get_name());
        }
        command.get_subcommands().for_each(check);
    }
    check(&Cli::command());
    check(&Worker::command());
}

/// Writes a heading, the description, the arguments and the options of a command, then its subcommands.
fn describe(command: &Command, name: &str, level: usize, page: &mut String, described: &mut Described) {
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let values: Vec<String> = command.get_positionals().map(written).collect();
    let call =
        if values.is_empty() { String::new() } else { format!("`{name} {}`: ", values.join(" ").replace('`', "")) };
    write!(page, "\n{} {name}\n\n{}\n", "#".repeat(level), wrap(&format!("{call}{about}"))).unwrap();
    let args: Vec<&Arg> = command.get_arguments().filter(|arg| is_own(arg, level)).collect();
    if !args.is_empty() {
        page.push_str("\n| option | meaning |\n|---|---|\n");
    }
    write_options(&args, name, page, described);
    if let Some(more) = command.get_after_help() {
        write!(page, "\n```text\n{}\n```\n", wrap(&more.to_string())).unwrap();
    }
    for below in command.get_subcommands().filter(|below| !below.is_hide_set() && below.get_name() != "help") {
        let path = if level == 2 { below.get_name().to_owned() } else { format!("{name} {}", below.get_name()) };
        describe(below, &path, (level + 1).min(4), page, described);
    }
}

/// The first command that has each row of a table of options.
type Described = BTreeMap<String, String>;

/// Options that an earlier command has too are only named, if they are more than one.
fn write_options(args: &[&Arg], name: &str, page: &mut String, described: &mut Described) {
    let row = |arg: &Arg| format!("| {} | {} |\n", cell(&written(arg)), cell(&meaning(arg)));
    let mut repeated = BTreeMap::<String, Vec<&Arg>>::new();
    for arg in args {
        assert!(arg.get_help().is_some(), "{name}: {} has no description", written(arg));
        let first = described.entry(row(arg)).or_insert_with(|| name.to_owned());
        if first == name || arg.is_positional() {
            *page += &row(arg);
        } else {
            repeated.entry(first.clone()).or_default().push(arg);
        }
    }
    for (first, args) in repeated {
        let names: Vec<String> = args.iter().filter_map(|arg| Some(format!("`--{}`", arg.get_long()?))).collect();
        *page += &match args[..] {
            [only] => row(only),
            _ => format!("| {} | As for [`{first}`](#{}) |\n", names.join(", "), first.replace(' ', "-")),
        };
    }
}

/// Whether an option is listed with this command. Global options are listed once, at the top.
fn is_own(arg: &Arg, level: usize) -> bool {
    let known =
        matches!(arg.get_action(), ArgAction::Help | ArgAction::HelpShort | ArgAction::HelpLong | ArgAction::Version);
    !arg.is_hide_set() && !known && (level == 2 || !arg.is_global_set())
}

/// `-c`, `--config PATH`
fn written(arg: &Arg) -> String {
    let values = arg.get_value_names().filter(|_| arg.get_action().takes_values()).unwrap_or_default().join(" ");
    let names = [
        arg.get_short().map(|short| format!("`-{short}`")),
        arg.get_long().map(|long| match arg.is_require_equals_set() {
            true => format!("`--{long}[={values}]`"),
            false => format!("`{}`", format!("--{long} {values}").trim_end()),
        }),
    ];
    let names = names.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if names.is_empty() { format!("`{values}`") } else { names }
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map(|help| help.to_string().trim_end_matches('.').to_owned());
    let mut said = vec![help.unwrap_or_default()];
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let values: Vec<String> = values.map(|value| format!("`{}`", value.get_name())).collect();
        said.push(values.join(", "));
        said.extend(arg.get_default_values().iter().map(|value| format!("Default: `{}`", value.to_string_lossy())));
    }
    said.extend(arg.get_env().map(|variable| format!("Variable: `{}`", variable.to_string_lossy())));
    said.retain(|part| !part.is_empty());
    said.join(". ")
}
