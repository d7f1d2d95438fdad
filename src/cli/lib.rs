//! The command line: it runs a node, and controls a cluster.
//!
//! There is one folder for each topic. Arguments are parsed by clap. All requests to a cluster go through
//! [`Client`], and all output through [`output`]. Answers are printed on standard output, everything else on
//! standard error. The exit code tells the result ([`error::Kind`]).

mod cluster;
mod connection;
mod error;
mod external;
mod jobs;
#[cfg(test)]
#[cfg(feature = "chain")]
#[cfg(feature = "kafka")]
#[path = "tests/manual.rs"]
mod manual;
mod money;
mod node;
mod overview;
mod rights;
pub mod shell;
mod submit;
mod terminal;
#[cfg(test)]
mod tests;
mod uploads;
pub mod worker_program;

use std::future::Future;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, Args, Parser, Subcommand};

use ciro_bench as bench;
use cluster::{series, share, worker};
use connection::client::Client;
use connection::credential::Credential;
use connection::login_file::Login;
use connection::{credential, local, login, moving, pasted, tls};
use error::{Failure, Kind};
use external::{chain, history, kafka};
use jobs::{job, receipt};
use money::{balance, books};
use node::{offline, server_setup, start};
use overview::Overview as _;
use rights::{access, audit, invite, token, uninvite};
use serde_json::Value;
use terminal::{output, screen, typed};
use uploads::stored;

const CODES: &str = "\
Exit codes:
  0  success
  1  failed
  2  wrong usage or configuration
  3  no node could be reached, or none could serve the request
  4  refused, or not found
  5  the job failed or was cancelled
  6  time limit exceeded
  7  a receipt is not valid, a backup is damaged, or the history differs
  130  interrupted; the output lists the jobs that were accepted or have ended

If a node does not answer, client commands try the next --node. Submissions have an \
idempotency key, so a retry never creates a second job.";

/// A token, for programs that can not keep a file.
const TOKEN_VARIABLE: &str = "CIRO_TOKEN";

/// The default address of a node's API.
const DEFAULT_NODE: &str = "http://127.0.0.1:8080";

/// Run a market for computing of your own. The machines of a lab, a company or a community bid for each job: a command, a
/// container, a Python function or a request to a model. This program is a node, and the command line of its cluster.
#[derive(Debug, Parser)]
#[command(name = "ciro-coordinator", version, long_version = env!("CIRO_LONG_VERSION"))]
#[command(after_help = CODES, propagate_version = true, with_overview())]
struct Cli {
    #[command(flatten)]
    remote: Remote,
    #[command(subcommand)]
    command: Command,
}

/// How to reach a cluster, and how to show its answers.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Reaching a cluster")]
pub struct Remote {
    /// URL of a node; repeat the option or separate URLs by commas for several nodes. By default the nodes of the last
    /// login, or http://127.0.0.1:8080
    #[arg(long, global = true, value_name = "URL", env = "CIRO_NODE", value_delimiter = ',')]
    node: Vec<String>,
    /// File with a token that is sent to the nodes; - is standard input. By default the token in CIRO_TOKEN, or that of
    /// the last login
    #[arg(long, global = true, value_name = "FILE", env = "CIRO_TOKEN_FILE")]
    token_file: Option<String>,
    /// PEM file with a certificate and its key, for nodes that ask for one
    #[arg(long, global = true, value_name = "FILE", env = "CIRO_CLIENT_CERTIFICATE")]
    client_certificate: Option<String>,
    /// Use the socket of a node on this machine instead, which needs no token: as the node's user, or as root. PATH is
    /// the node's data directory or its socket; by default those that `start` would use here
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = ""
    )]
    local: Option<String>,
    /// How long to retry while no node can serve
    #[arg(long, global = true, value_name = "DURATION", value_parser = typed::seconds, default_value_t = 15)]
    patience: u64,
    /// Print JSON instead of tables
    #[arg(long, global = true)]
    json: bool,
}

impl Remote {
    fn client(&self) -> Result<Client, Failure> {
        if let Some(named) = &self.local {
            return Client::local(&local::socket(named)?, self.patience());
        }
        let given = self.given_token()?;
        if self.named().is_empty()
            && let Some(login) = Login::stored()?
        {
            let credential = given.map_or_else(|| Credential::of_login(&login, &[]), Ok)?;
            let follower = login.follower();
            return Ok(self.connect(follower.urls())?.showing(Some(credential)).following(follower));
        }
        let (nodes, credential) = credential::choose(self.named(), given, Login::stored)?;
        Ok(self.connect(&nodes)?.showing(credential))
    }

    /// The token in the file or in the variable.
    fn given_token(&self) -> Result<Option<Credential>, Failure> {
        let variable = std::env::var_os(TOKEN_VARIABLE);
        let variable = variable.as_ref().map(|text| text.to_string_lossy());
        Credential::given(self.token_file.as_deref(), variable.as_deref())
    }

    /// A client for these nodes, without a token.
    fn connect(&self, nodes: &[String]) -> Result<Client, Failure> {
        let certificate = tls::read_certificate(self.client_certificate.as_deref())?;
        Client::new(nodes, self.patience(), certificate.as_deref())
    }

    /// The nodes that were named. An empty variable counts as not set.
    fn named(&self) -> Vec<String> {
        self.node.iter().filter(|node| !node.trim().is_empty()).cloned().collect()
    }

    fn is_for_a_person(&self) -> bool {
        !self.json && screen::is_terminal()
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.patience.min(86_400))
    }

    /// If several nodes were named, adds the view of each of them to the answer: as a field in JSON, as a table before
    /// it in text.
    async fn beside<F: Future<Output = Value>>(
        &self,
        answer: &mut Value,
        client: &Client,
        view: impl Fn(usize) -> F,
        columns: &[(&str, &str)],
    ) -> Result<(), Failure> {
        let count = client.nodes().count();
        if count < 2 {
            return Ok(());
        }
        let views = futures::future::join_all((0..count).map(view)).await;
        match answer {
            Value::Object(fields) if self.json => {
                fields.insert("views".to_owned(), Value::Array(views));
                Ok(())
            }
            _ => {
                output::list(&views, columns)?;
                output::line("")
            }
        }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// As root, with the package: make this server a closed cluster that other machines can reach, and start it
    #[command(args(idle(&["node", "json"])))]
    Setup(server_setup::Args),
    /// Print one line with which a person adds a worker and gets a token. It works once for each
    Invite(invite::Args),
    /// Remove a person: revoke unused lines and all tokens of that client, and dismiss the workers that the lines admitted
    Uninvite(uninvite::Args),
    /// Run a node until SIGTERM or SIGINT
    #[command(args(idle(&["node", "patience", "json"])))]
    Start(start::Args),
    /// Write a complete, commented configuration file
    #[command(args(idle(&["node", "patience", "json"])))]
    GenerateConfig(offline::GenerateArgs),
    /// Print this node's peer id; creates its key if there is none
    #[command(args(idle(&["node", "patience"])))]
    Identity(offline::IdentityArgs),
    /// Submit, follow and cancel jobs
    #[command(subcommand)]
    Job(job::Command),
    /// Uploads and large outputs that the cluster stores
    #[command(subcommand)]
    File(stored::Command),
    /// The workers of the cluster
    #[command(subcommand)]
    Worker(worker::Command),
    /// Who holds the GPUs and who waits for them, and the limits of clients
    #[command(subcommand)]
    Share(share::Command),
    /// The members of the cluster
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// The mesh as one node sees it
    #[command(subcommand)]
    Network(cluster::NetworkCommand),
    /// Kafka: its status on the nodes, dead letters, and tools to write and read records
    #[command(subcommand)]
    Kafka(kafka::Command),
    /// The chain: transactions, parked stages and events; the contract, and the account that the nodes pay with
    #[command(subcommand)]
    Blockchain(chain::Command),
    /// The history of jobs in PostgreSQL: its state, statistics, and checks. `job list --history` lists old jobs
    #[command(subcommand)]
    History(history::Command),
    /// A node's status
    Status,
    /// A node's health by component; exit code 1 if it is unhealthy
    Health,
    /// Series of a node's key figures for the last day, such as jobs_pending and job_wait_p95_seconds
    Metrics(series::Args),
    /// Tokens: who may use the API, and for what
    #[command(subcommand)]
    Token(token::Command),
    /// The balances from which the jobs of prepaid tokens are paid
    #[command(subcommand)]
    Balance(balance::Command),
    /// The earnings of owners from jobs that credit has paid, and your payments to them
    #[command(subcommand)]
    Payout(books::PayoutCommand),
    /// Whether the API requires tokens, and what jobs from Kafka may do
    #[command(subcommand)]
    Access(access::Command),
    /// Show who did what: changes of tokens, members, workers and more. With --json, each line is one entry
    Audit(audit::Args),
    /// Store the nodes' URLs and a token, which later commands use. Takes an invitation, or reads a token from the
    /// terminal or standard input
    #[command(args(idle(&["token_file", "local", "json"])))]
    Login(login::Args),
    /// Turn this account's login and this machine's worker to a cluster that has moved or was restored
    #[command(args(idle(&["token_file", "local", "json"])))]
    Move(moving::Args),
    /// Remove what `login` stored. The token itself stays valid
    #[command(args(idle(&["node", "patience", "json"])))]
    Logout,
    /// Verify a receipt without any node; exit code 7 at the first error
    #[command(args(idle(&["node", "patience"])))]
    Verify(receipt::Args),
    /// Measure a running cluster: throughput, latency, fail-over
    // `bench` has its own --node and --json, which replace the global ones wherever they are written.
    #[command(
        mut_arg("node", |arg| arg.global(true)),
        mut_arg("json", |arg| arg.global(true)),
        args(idle(&["patience", "client_certificate", "local"]))
    )]
    Bench(bench::Args),
    /// For development: run a Kafka broker without storage until SIGTERM or SIGINT
    #[cfg(feature = "kafka")]
    #[command(args(idle(&["node", "patience", "json"])))]
    DevBroker(external::dev_broker::Args),
    /// Write shell completions to standard output
    #[command(args(idle(&["node", "patience", "json"])))]
    Completions {
        /// The shell to write them for
        shell: clap_complete::Shell,
    },
    /// Write manual pages for this program and its commands
    #[command(args(idle(&["node", "patience", "json"])))]
    Man {
        /// The directory to write them to
        directory: std::path::PathBuf,
    },
}

/// Global options that have no effect on a command: the command accepts them, but its help does not list them. If
/// `node` is among `names`, the other options for reaching a node are added.
fn idle(names: &[&str]) -> Vec<Arg> {
    let all = Remote::augment_args(clap::Command::new("all"));
    let without_nodes = names.contains(&"node");
    let of_nodes = ["token_file", "client_certificate", "local"];
    let is_idle = |id: &str| names.contains(&id) || (without_nodes && of_nodes.contains(&id));
    let idle = all.get_arguments().filter(|arg| is_idle(arg.get_id().as_str()));
    idle.map(|arg| arg.clone().hide(true)).collect()
}

/// Parses the command line, runs the command, and maps its result to an exit code.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(told) if told.kind() == clap::error::ErrorKind::MissingSubcommand => {
            let help = Cli::try_parse_from(std::env::args_os().chain(["-h".into()])).err().unwrap_or(told);
            output::say(help.to_string().trim_end());
            return ExitCode::from(Kind::Usage as u8);
        }
        Err(told) => {
            // Help and version are printed here. An error because the reader has closed the output is ignored.
            let told = pasted::without_invitation(told);
            let _ = told.print();
            return ExitCode::from(u8::try_from(told.exit_code()).unwrap_or(Kind::Usage as u8));
        }
    };
    let done = run(cli);
    ciro_base::telemetry::flush_log();
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if failure.silent => ExitCode::SUCCESS,
        Err(failure) => {
            complain(&failure);
            ExitCode::from(failure.code())
        }
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    let remote = cli.remote;
    match cli.command {
        Command::Setup(args) => block_on(server_setup::run(&args, &remote)),
        Command::Invite(args) => block_on(invite::invite(&args, &remote)),
        Command::Uninvite(args) => block_on(uninvite::run(&args, &remote)),
        Command::Start(args) => start::run(args),
        Command::GenerateConfig(args) => offline::generate(&args),
        Command::Identity(args) => offline::identity(&args, remote.json),
        Command::Job(command) => block_on(job::run(command, &remote)),
        Command::File(command) => block_on(stored::run(command, &remote)),
        Command::Worker(command) => block_on(worker::run(command, &remote)),
        Command::Share(command) => block_on(share::run(command, &remote)),
        Command::Cluster(command) => block_on(cluster::run(command, &remote)),
        Command::Network(command) => block_on(cluster::network(command, &remote)),
        Command::Kafka(command) => block_on(kafka::run(command, &remote)),
        Command::Blockchain(command) => block_on(chain::run(command, &remote)),
        Command::History(command) => block_on(history::run(command, &remote)),
        Command::Metrics(args) => block_on(series::run(&args, &remote)),
        Command::Token(command) => block_on(token::run(command, &remote)),
        Command::Balance(command) => block_on(balance::run(command, &remote)),
        Command::Payout(command) => block_on(books::payout(command, &remote)),
        Command::Access(command) => block_on(access::run(command, &remote)),
        Command::Audit(args) => block_on(audit::run(&args, &remote)),
        Command::Login(args) => block_on(login::login(&args, &remote)),
        Command::Move(args) => moving::run(&args, &remote),
        Command::Logout => login::logout(),
        Command::Verify(args) => receipt::verify(&args, &remote),
        Command::Status => block_on(cluster::status(&remote)),
        Command::Health => block_on(cluster::health(&remote)),
        Command::Bench(args) => measure(args, &remote),
        #[cfg(feature = "kafka")]
        Command::DevBroker(args) => external::dev_broker::run(args),
        Command::Completions { shell } => offline::completions(shell),
        Command::Man { directory } => offline::man(&directory),
    }
}

fn complain(failure: &Failure) {
    use std::io::Write;
    // If standard error is closed, the message is lost.
    let _ = writeln!(std::io::stderr(), "{failure}");
}

/// The load generator uses all cores, because it runs hundreds of clients in one process.
fn measure(args: bench::Args, remote: &Remote) -> Result<(), Failure> {
    let token = remote.given_token()?.map(Credential::into_header);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let bar = output::progress(0, "measuring");
    let report = runtime.block_on(bench::run(args, token));
    bar.finish_and_clear();
    output::bytes(report.map_err(|error| Failure::new(Kind::Failed, error::chain(error.as_ref())))?.as_bytes())
}

/// Runs a client command, for which one thread is sufficient.
fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(work);
    // After an interruption, a write to a full pipe may never end.
    runtime.shutdown_background();
    ended
}
