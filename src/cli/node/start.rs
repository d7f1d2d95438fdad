//! `start`: reads the configuration, starts logging, and runs the node.

use std::path::PathBuf;

use ciro_base::telemetry;
use ciro_config::{Config, Environment, LogFormat, Sources};
use ciro_kafka as kafka;
use ciro_node as node;
use ciro_storage as storage;

use super::node_config::{assignment, refused, variables};
use crate::error::{self, Failure, Kind};
use crate::terminal::output;
use crate::terminal::suggested::environment;

const AFTER_HELP: &str = "\
Every key of the configuration can be set by a variable CIRO__SECTION__KEY. Flags win over variables, \
variables over the file, the file over the defaults. Separate lists in variables and flags by commas.

Logs go to standard error. RUST_LOG, if set, wins over logging.level.

After SIGTERM or SIGINT the node hands over leadership and finishes current requests. A second signal \
exits at once.

Examples:
  ciro-coordinator generate-config production node.toml
  ciro-coordinator start --config node.toml
  CIRO__NETWORK__P2P_PORT=4002 ciro-coordinator start --data-dir ./n2 \\
    --api-bind 127.0.0.1:8081
  RUST_LOG=warn,ciro::jobs=debug ciro-coordinator start --config node.toml";

/// Which configuration it is about, for every command that needs a node's.
#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    /// The node's configuration file; by default the environment's defaults are used
    #[arg(long, short, value_name = "PATH", env = "CIRO_CONFIG")]
    config: Option<PathBuf>,
    /// The environment; wins over the file
    #[arg(long, short, value_name = "NAME", value_parser = environment())]
    environment: Option<Environment>,
    /// Set a key, e.g. --set network.p2p_port=4002; separate lists by commas
    #[arg(long, value_name = "SECTION.KEY=VALUE", value_parser = assignment)]
    set: Vec<(String, String)>,
    /// The same as --set node.data_dir=PATH
    #[arg(long, value_name = "PATH")]
    data_dir: Option<String>,
}

impl NodeArgs {
    /// The sources of the configuration. The keys in `named` have flags of their own, which win over `--set`.
    pub(crate) fn sources(&self, variables: Vec<(String, String)>, named: &[(&str, &Option<String>)]) -> Sources {
        let named = [("node.data_dir", &self.data_dir)].into_iter().chain(named.iter().copied());
        let named = named.filter_map(|(key, value)| Some((key.to_owned(), value.clone()?)));
        Sources {
            file: self.config.clone(),
            variables,
            environment: self.environment,
            flags: self.set.iter().cloned().chain(named).collect(),
        }
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    #[command(flatten)]
    node: NodeArgs,
    /// The same as --set api.bind=ADDRESS:PORT
    #[arg(long, value_name = "ADDRESS:PORT")]
    api_bind: Option<String>,
    /// The same as --set network.p2p_port=PORT
    #[arg(long, value_name = "PORT")]
    p2p_port: Option<String>,
    /// The same as --set cluster.initial_members=…, comma separated multiaddrs
    #[arg(long, value_name = "MULTIADDRS")]
    initial_members: Option<String>,
    /// Join a running cluster: the same as --set cluster.join=…, members' addresses with /p2p/, comma separated
    #[arg(long, value_name = "MULTIADDRS")]
    join: Option<String>,
    /// The token printed by `cluster invite`; use a variable or --invitation-file to keep it out of the process list
    #[arg(long, value_name = "TOKEN", env = "CIRO_INVITATION", hide_env_values = true)]
    invitation: Option<String>,
    /// The same as --set cluster.invitation_file=PATH: the token in a file
    #[arg(long, value_name = "PATH")]
    invitation_file: Option<String>,
    /// The same as --set logging.level=LEVEL
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Print the effective configuration with the origin of each value, without secrets, and exit
    #[arg(long)]
    print_config: bool,
}

impl Args {
    /// Whether the user wanted the node to join a cluster. A flag with an empty value counts, because a script may have
    /// filled it in; an empty variable does not.
    fn joins(&self) -> bool {
        let token = self.invitation.as_ref().is_some_and(|token| !token.is_empty() || !invitation_variable_is_set());
        token || self.join.is_some() || self.invitation_file.is_some()
    }

    fn sources(&self, variables: Vec<(String, String)>) -> Sources {
        let named = [
            ("api.bind", &self.api_bind),
            ("network.p2p_port", &self.p2p_port),
            ("cluster.initial_members", &self.initial_members),
            ("cluster.join", &self.join),
            ("cluster.invitation", &self.invitation),
            ("cluster.invitation_file", &self.invitation_file),
            ("logging.level", &self.log_level),
        ];
        self.node.sources(variables, &named)
    }
}

/// Runs the node until it is told to stop or has to stop.
pub fn run(args: Args) -> Result<(), Failure> {
    let (config, layered) = Config::load(&args.sources(variables())).map_err(|error| refused(&error))?;
    if args.print_config {
        return output::bytes(layered.print().as_bytes());
    }
    #[cfg(feature = "chain")]
    let password = crate::external::chain::password_of_node(&config)?;
    #[cfg(not(feature = "chain"))]
    let password = None;
    telemetry::init(&config.logging.level, format(&config))
        .map_err(|error| Failure { kind: Kind::Usage, ..Failure::because("start logging", &error) })?;
    telemetry::abort_on_panic(|| storage::is_opening() || kafka::is_guarded());
    telemetry::metrics::enable(config.metrics.enabled);
    match &args.node.config {
        Some(path) if !layered.uses_file() => {
            tracing::warn!(path = %path.display(), environment = %config.environment, "no setting comes from this file");
        }
        Some(path) => tracing::info!(path = %path.display(), "configuration read"),
        None => tracing::info!("no configuration file, using defaults"),
    }
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    // Each worker needs a socket, and there may be thousands.
    telemetry::raise_file_limit(u64::MAX);
    let runtime = super::runtime::for_service()?;
    let ended = runtime.block_on(node::run(config, args.joins(), password));
    // The process must not wait for blocking tasks that hang on a broken disk.
    runtime.shutdown_background();
    ended.map_err(|error| Failure::new(Kind::Failed, error::chain(&error)))
}

/// Whether the environment variable for `--invitation` is set.
fn invitation_variable_is_set() -> bool {
    std::env::var_os("CIRO_INVITATION").is_some()
}

fn format(config: &Config) -> telemetry::Format {
    match config.logging.format {
        LogFormat::Text => telemetry::Format::Text,
        LogFormat::Json => telemetry::Format::Json,
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn named_flags_and_set_reach_the_configuration() {
        let line = Line::parse_from([
            "start",
            "-e",
            "test",
            "--set",
            "scheduler.window_ms=100",
            "--set",
            "network.p2p_port=7",
            "--p2p-port",
            "9",
        ]);
        let (config, _) = Config::load(&line.args.sources(vec![])).unwrap();
        assert_eq!(config.environment, Environment::Test);
        assert_eq!((config.scheduler.window_ms, config.network.p2p_port), (100, 9));
    }

    #[test]
    fn variables_in_the_help_work_and_flags_win_over_them() {
        let help = Line::command().render_help().to_string();
        assert!(help.contains("CIRO__SECTION__KEY") && help.contains("RUST_LOG"), "{help}");
        let named = help.split_whitespace().find(|word| word.starts_with("CIRO__") && word.contains('='));
        let (name, value) = named.and_then(|word| word.split_once('=')).unwrap();
        let port = |flags: &[&str]| {
            let args = Line::parse_from([&["start"], flags].concat()).args;
            let sources = args.sources(vec![(name.to_owned(), value.to_owned())]);
            Config::load(&sources).unwrap().0.network.p2p_port.to_string()
        };
        assert_eq!((port(&[]), port(&["--p2p-port", "9"])), (value.to_owned(), "9".to_owned()));
    }

    #[test]
    fn an_empty_join_flag_still_means_joining() {
        let joins = |args: &[&str]| Line::parse_from([&["start"], args].concat()).args.joins();
        assert!(!joins(&[]) && !joins(&["--initial-members", ""]));
        for flag in ["--join", "--invitation-file", "--invitation"] {
            assert!(joins(&[flag, ""]), "{flag}");
        }
    }

    #[test]
    fn an_invalid_configuration_is_a_usage_error_with_all_reasons() {
        let line = Line::parse_from(["start", "--set", "a=1", "--set", "b=2"]);
        let failure = refused(&Config::load(&line.args.sources(vec![])).unwrap_err());
        assert_eq!(failure.code(), 2);
        assert_eq!(failure.message.lines().count(), 3, "{failure}");
        assert!(Line::try_parse_from(["start", "--set", "a"]).is_err());
        assert!(Line::try_parse_from(["start", "-e", "prod"]).is_err());
    }
}
