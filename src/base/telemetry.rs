//! Logs, metrics, and the panic hook that aborts the process.
//!
//! Logs go to standard error, as text or JSON; standard output belongs to the command line's
//! answers. `RUST_LOG` overrides the configured level. [`metrics`] counts events, [`history`] keeps
//! the key figures of the last day, [`graphite`] sends all figures to Graphite, [`traces`] sends
//! spans of jobs, [`request`] knows which client request a task works for.
//!
//! A panic means a broken invariant. The process logs it and aborts, because a node that lost one
//! of its tasks is worse than a node that is down: the others take over from a dead one.
//!
//! Deliberately absent: log files and rotation (the service manager's work), and reading the
//! configuration (callers pass plain values).

pub mod alarms;
mod backup;
pub mod balances;
mod chain;
pub mod checks;
mod counters;
pub mod database;
pub mod files;
pub mod gauges;
pub mod gpus;
pub mod graphite;
mod histogram;
pub mod history;
mod job_times;
mod journal;
mod kafka;
mod log;
mod metric;
pub mod metrics;
mod node;
mod process;
pub mod request;
mod service_manager;
mod targets;
mod text;
pub mod topic_rates;
pub mod traces;

pub use log::flush as flush_log;
pub use process::raise_file_limit;
pub use service_manager::{extend_stop, notify_ready};

use std::ffi::OsString;
use std::io::IsTerminal;
use std::time::Duration;

use tracing::Dispatch;
use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, fmt};

use self::targets::PublicTargets;
use crate::tasks::Tasks;

/// How long the end of a process that panicked may wait for the reader of its standard error.
const LAST_WORDS: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("read the log filter {0:?}")]
    Filter(String, #[source] ParseError),
    #[error("start the thread that writes the log")]
    Thread(#[source] std::io::Error),
    #[error("install the log subscriber")]
    Install(#[source] tracing_subscriber::util::TryInitError),
}

/// Format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line, with the fields of the event and of its spans.
    Json,
}

/// Log target of events about jobs. Each has the job's id as `job`.
pub const JOBS: &str = "ciro::jobs";

/// Libraries that are too verbose at their usual levels.
/// Raft would warn of every message to a dead member, which the leader reports once, and of a normal first start.
const QUIET: &str = ",openraft=warn,openraft::core::heartbeat=error,openraft::replication=error,\
                     openraft::core::raft_core=error,\
                     openraft::engine::handler::replication_handler=error,libp2p_kad=error,libp2p_mdns=error";

/// Libraries whose log lines any peer can provoke, until the disk is full. The mesh counts what matters of them as
/// offences. `RUST_LOG` must name such a library to show its lines.
const PROVOKED: &str = "libp2p_gossipsub=off,libp2p_identify=off,libp2p_yamux=off,quinn_proto=off,yamux=off";

/// Starts logging to standard error. `RUST_LOG`, if set and not empty, replaces `level`. Call [`flush_log`] before the
/// process ends.
///
/// # Errors
///
/// A filter that can not be parsed; a subscriber that is already installed; no thread left.
pub fn init(level: &str, format: Format) -> Result<(), Error> {
    let filter = match std::env::var("RUST_LOG") {
        Ok(wanted) if wanted.trim() == "warn" => parse(&quieted("warn"))?,
        Ok(wanted) if !wanted.trim().is_empty() => parse(&wanted)?,
        _ => parse(&quieted(level))?,
    };
    let log = log::start().map_err(Error::Thread)?;
    let colours = wants_colours(std::io::stderr().is_terminal(), |name| std::env::var_os(name));
    subscriber(filter, format, colours, journal::Prioritized::new(log)).try_init().map_err(Error::Install)
}

fn subscriber<W>(filter: EnvFilter, format: Format, colours: bool, writer: W) -> Dispatch
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let builder = fmt().with_env_filter(filter).with_writer(writer);
    match format {
        Format::Text => {
            builder.with_ansi(colours).map_event_format(|text| PublicTargets(text.with_ansi(colours))).into()
        }
        Format::Json => {
            builder.json().flatten_event(true).with_current_span(false).map_event_format(PublicTargets).into()
        }
    }
}

/// Colours are only useful on a terminal that shows them, and users can turn them off as <https://no-color.org>
/// describes.
fn wants_colours(terminal: bool, variable: impl Fn(&str) -> Option<OsString>) -> bool {
    let is_off = variable("NO_COLOR").is_some_and(|value| !value.is_empty());
    terminal && !is_off && variable("TERM").is_none_or(|kind| kind != "dumb")
}

fn parse(filter: &str) -> Result<EnvFilter, Error> {
    // For each library the last directive wins.
    let directives = format!("{PROVOKED},{}", targets::with_module_paths(filter));
    EnvFilter::builder().parse(directives).map_err(|error| Error::Filter(filter.to_owned(), error))
}

/// A bare level applies to this project's code. Libraries stay at `info` at most, and verbose ones lower still.
fn quieted(level: &str) -> String {
    match level {
        "off" | "error" => level.to_owned(),
        "warn" => format!("warn{QUIET}"),
        "info" | "debug" | "trace" => format!("info,ciro={level}{QUIET}"),
        directives => directives.to_owned(),
    }
}

/// Makes a panic anywhere log itself and abort the process, unless `spared`
/// says that the panicking thread is inside code that catches it.
pub fn abort_on_panic(spared: fn() -> bool) {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if spared() {
            return;
        }
        let thread = std::thread::current();
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(
            thread = thread.name().unwrap_or("unnamed"),
            place,
            reason = reason(panic.payload()),
            "panicked; aborting"
        );
        flush_log();
        // Otherwise a reader that is stuck would keep the process alive.
        let _ = Tasks::thread("abort", || {
            std::thread::sleep(LAST_WORDS);
            std::process::abort();
        });
        previous(panic);
        std::process::abort();
    }));
}

fn reason(payload: &dyn std::any::Any) -> &str {
    match (payload.downcast_ref::<&str>(), payload.downcast_ref::<String>()) {
        (Some(text), _) => text,
        (_, Some(text)) => text,
        _ => "unknown",
    }
}

/// Runs one phase of a node's start, and logs how long it has taken.
pub async fn start_phase<T>(phase: &'static str, work: impl Future<Output = T>) -> T {
    let begun = crate::clock::instant();
    let done = work.await;
    tracing::info!(phase, took_ms = begun.elapsed().as_millis(), "a phase of the start has ended");
    done
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Command, Stdio};
    use std::sync::Arc;

    use nix::sys::signal::Signal;
    use parking_lot::Mutex;

    use super::*;
    use crate::clock;

    /// Set for the process that panics.
    const PANICS: &str = "CIRO_TEST_PANICS";

    #[test]
    fn panics_with_a_full_standard_error() {
        if std::env::var_os(PANICS).is_some() {
            abort_on_panic(|| false);
            // As much as a pipe holds.
            io::stderr().write_all(&[b'x'; 1 << 16]).unwrap();
            panic!("nobody reads this");
        }
    }

    #[test]
    fn a_panic_ends_a_process_whose_log_nobody_reads() {
        let mut process = Command::new(std::env::current_exe().unwrap());
        process.args(["--exact", "telemetry::tests::panics_with_a_full_standard_error", "--nocapture"]);
        process.env(PANICS, "1").stdout(Stdio::null()).stderr(Stdio::piped());
        let (mut child, start) = (process.spawn().unwrap(), clock::instant());
        let status = loop {
            match child.try_wait().unwrap() {
                Some(status) => break status,
                None if start.elapsed() > Duration::from_secs(30) => child.kill().unwrap(),
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        };
        assert_eq!(status.signal(), Some(Signal::SIGABRT as i32), "{status}");
    }

    #[test]
    fn a_verbose_level_applies_only_to_this_project() {
        assert_eq!(quieted("error"), "error");
        assert_eq!(quieted("warn"), format!("warn{QUIET}"));
        assert_eq!(quieted("ciro=trace"), "ciro=trace");
        let filter = quieted("debug");
        assert!(filter.starts_with("info,ciro=debug") && filter.contains(",openraft=warn"), "{filter}");
        assert!(parse(&filter).is_ok());
    }

    /// Collects the log.
    #[derive(Clone, Default)]
    struct Page(Arc<Mutex<Vec<u8>>>);

    impl Write for Page {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn logged(filter: &str, format: Format, events: impl FnOnce()) -> String {
        let page = Page::default();
        let pen = page.clone();
        let log = subscriber(parse(filter).unwrap(), format, false, move || pen.clone());
        tracing::dispatcher::with_default(&log, events);
        let logged = page.0.lock().clone();
        String::from_utf8(logged).unwrap()
    }

    #[test]
    fn filters_and_lines_name_a_module_without_its_crate() {
        let events = || {
            tracing::debug!(target: "ciro_mesh::gossip", "ciro_mesh::gossip");
            tracing::debug!(target: "ciro_mesh::pings", "off");
            tracing::debug!(target: "ciro_leader::market", "not named");
            tracing::debug!(target: "ciro_base::egress", "named");
            tracing::debug!(target: JOBS, "named");
        };
        let filter = "info,ciro::mesh=debug,ciro::mesh::pings=off,ciro::egress=debug,ciro::jobs=debug";
        let expected = ["ciro::mesh::gossip: ciro_mesh::gossip", "ciro::egress: named", "ciro::jobs: named"];
        let text = logged(filter, Format::Text, events);
        assert_eq!(text.lines().map(|line| line.split_once(" DEBUG ").unwrap().1).collect::<Vec<_>>(), expected);
        let json = logged(filter, Format::Json, events);
        let fields = json.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let lines = fields.map(|line| format!("{}: {}", line["target"], line["message"]).replace('"', ""));
        assert_eq!(lines.collect::<Vec<_>>(), expected);
        assert_eq!(logged(&quieted("debug"), Format::Text, events).lines().count(), 5);
    }

    /// The log at `filter`, after lines of libraries that peers can provoke and one line of this project.
    fn said(filter: &str) -> String {
        logged(filter, Format::Text, || {
            tracing::warn!(target: "libp2p_gossipsub::protocol", "Invalid signature for received message");
            tracing::error!(target: "libp2p_gossipsub::behaviour", "Subscription filter error");
            tracing::warn!(target: "libp2p_identify::handler", "Dropping inbound stream");
            tracing::warn!(target: "quinn_proto::connection", "illegal packet");
            tracing::error!(target: "ciro::node", "this node must stop");
        })
    }

    #[test]
    fn peers_can_not_fill_the_log_unless_their_lines_are_enabled() {
        let levels = ["error", "warn", "info", "debug", "trace"].map(quieted);
        for filter in levels.iter().map(String::as_str).chain(["warn,ciro::jobs=debug"]) {
            let said = said(filter);
            assert!(said.lines().count() == 1 && said.contains("this node must stop"), "{filter}: {said}");
        }
        let said = said("error,libp2p_gossipsub=warn");
        assert!(said.lines().count() == 3 && said.contains("Invalid signature"), "{said}");
    }

    #[test]
    fn colours_are_for_terminals_whose_users_want_them() {
        let on_terminal = |set: &str, value: &str| wants_colours(true, |name| (name == set).then(|| value.into()));
        assert!(on_terminal("", "") && on_terminal("NO_COLOR", "") && on_terminal("TERM", "xterm"));
        assert!(!on_terminal("NO_COLOR", "1") && !on_terminal("TERM", "dumb"));
        assert!(!wants_colours(false, |_| None));
    }

    #[test]
    fn an_invalid_filter_is_named_in_the_error() {
        let error = parse("ciro=loud").unwrap_err();
        assert_eq!(error.to_string(), r#"read the log filter "ciro=loud""#);
    }
}
