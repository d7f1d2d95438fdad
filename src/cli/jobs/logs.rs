//! `job logs`: shows and follows the log of a job.
//!
//! The log is read in parts, each by its offset. So when a node fails, the next one continues at the same byte.

use std::io::Write as _;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_bodies::logs::PartBody;
use futures::future::try_join_all;

use super::wait;
use crate::Remote;
use crate::connection::client::{Call, Client, job_path};
use crate::connection::typed::{Job, Typed};
use crate::error::Failure;
use crate::terminal::output::{self, say};
use crate::terminal::terminal_text::TerminalFilter;

const STREAMS: [&str; 2] = ["stdout", "stderr"];

/// Time limit of one request: a node waits up to 20 s for the next bytes, and some more for a worker.
const REQUEST_LIMIT: Duration = Duration::from_secs(45);

/// The start of the last lines is searched in blocks of this size. A worker's parts end at multiples of it.
const BLOCK: u64 = 64 << 10;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The job: its id, short id or name
    pub id: String,
    /// Continue until the job has ended, through all its further attempts
    #[arg(long, short)]
    follow: bool,
    /// Only this attempt; by default the one that runs, or the last
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    attempt: Option<u64>,
    /// Only this stream. The answer of a model server is stdout
    #[arg(long, value_name = "NAME", value_parser = STREAMS)]
    stream: Option<String>,
    /// Begin with the last LINES lines
    #[arg(long, short = 'n', value_name = "LINES")]
    tail: Option<usize>,

    /// Keep colours and other control characters
    #[arg(long)]
    raw: bool,
}

/// Where and how a log is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Text,
    Raw,
    /// One line for each part.
    Json,
    /// As text on standard error, without a stream that is the job's output.
    Messages,
}

/// The log of a job, as a command shows it.
pub(crate) struct Log<'a> {
    pub client: &'a Client,
    pub id: &'a str,
    /// `None`: both.
    pub stream: Option<&'a str>,
    /// Whether both streams are read as one, in the order of printing, if the worker knows that.
    pub merges: bool,
    /// The lines with which the first attempt that is shown begins.
    pub tail: Option<usize>,

    pub follow: bool,
    pub style: Style,
}

pub async fn run(args: Args, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let plain = if args.raw { Style::Raw } else { Style::Text };
    let style = if remote.json { Style::Json } else { plain };
    let merges = args.stream.is_none() && !remote.json;
    let log = Log {
        client,
        id: &args.id,
        stream: args.stream.as_deref(),
        merges,
        tail: args.tail,
        follow: args.follow,
        style,
    };
    // After this read, the session keeps lagging nodes from answering.
    let job = client.job(&args.id).await?;
    let newest = u64::from(job.attempt.max(1));
    let show = async {
        match args.attempt {
            Some(attempt) => log.show(Some(attempt)).await,
            None if job.redundancy != 1 => log.show(None).await,
            None if args.follow && !job.state.is_final() => log.show_from(newest).await,
            None => log.show(Some(newest)).await,
        }
    };
    tokio::select! {
        shown = show => shown,
        never = wait::say_why_it_waits(client, args.follow.then_some(&args.id)) => match never {},
    }
}

impl Log<'_> {
    /// Follows this attempt and all later ones, until the job has ended.
    pub async fn show_from(&self, first: u64) -> Result<(), Failure> {
        for attempt in first.. {
            if attempt > first && !self.until_begun(attempt).await? {
                break;
            }
            let log = Self { tail: self.tail.filter(|_| attempt == first), ..*self };
            match log.show(Some(attempt)).await {
                Err(failure) if failure.has_code("unknown_attempt") => break,
                Err(failure) if failure.has_code("no_log") || failure.has_code("log_unreachable") => {
                    say(&format!("attempt {attempt}: {}", failure.message));
                }
                shown => shown?,
            }
        }
        Ok(())
    }

    /// Waits for a later attempt, and announces it. False if the job has ended without it.
    async fn until_begun(&self, attempt: u64) -> Result<bool, Failure> {
        let ended = Call::get(job_path(self.id)).query("wait", "terminal").query("timeout_secs", 1);
        loop {
            let job: Job = self.client.read(&ended).await?;
            if u64::from(job.attempt) >= attempt {
                say(&format!("--- attempt {attempt}"));
                return Ok(true);
            }
            if job.state.is_final() {
                return Ok(false);
            }
        }
    }

    /// Shows one attempt; `None`: the one whose result counts.
    pub async fn show(&self, attempt: Option<u64>) -> Result<(), Failure> {
        if self.merges {
            match self.copy(attempt, "merged").await {
                // The worker does not know the order.
                Err(failure) if failure.has_code("no_log") => {}
                copied => return copied,
            }
        }

        let wanted = STREAMS.into_iter().filter(|stream| self.stream.is_none_or(|only| only == *stream));
        let copies = wanted.map(|stream| self.copy(attempt, stream));
        if self.follow {
            return try_join_all(copies).await.map(drop);
        }
        for copy in copies {
            copy.await?;
        }
        Ok(())
    }

    /// The offset at which the lines of [`Self::tail`] begin.
    async fn start(&self, call: &Call) -> Result<u64, Failure> {
        let Some(mut lines) = self.tail else { return Ok(0) };
        let read = async |offset: u64| self.client.read::<PartBody>(&call.clone().query("offset", offset)).await;
        let size = read(1).await?.size;
        // The last byte belongs to the last line, even if it is a line break.
        let mut end = size.saturating_sub(1);
        while end > 0 && lines > 0 {
            let asked = (end - 1) / BLOCK * BLOCK;
            let part = read(asked).await?;
            let (from, data) = (part.offset, decode(&part)?);
            let breaks: Vec<u64> = (from..end).zip(data).filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at).collect();
            match breaks.iter().nth_back(lines - 1) {
                Some(at) => return Ok(at + 1),
                None if from > asked => return Ok(from),
                None => (lines, end) = (lines - breaks.len(), asked),
            }
        }
        Ok(if lines == 0 { size } else { 0 })
    }

    async fn copy(&self, attempt: Option<u64>, stream: &str) -> Result<(), Failure> {
        let call = Call::get(format!("{}/logs", job_path(self.id))).query("format", "json").query("stream", stream);
        let call = attempt.iter().fold(call, |call, attempt| call.query("attempt", attempt));
        let call = call.limit(REQUEST_LIMIT).final_on("log_unreachable");
        let start = match self.start(&call).await {
            Err(failure)
                if self.follow && (failure.has_code("unknown_attempt") || failure.has_code("not_finished")) =>
            {
                0
            }
            start => start?,
        };
        let call = call.query("follow", self.follow);
        let mut printer = Printer { style: self.style, filter: TerminalFilter::default(), is_within_line: false };
        let (mut offset, mut until) = (start, self.follow.then_some(u64::MAX));
        loop {
            let part: Typed<PartBody> = self.client.read(&call.clone().query("offset", offset)).await?;
            if self.style == Style::Messages && part.is_result {
                return Ok(());
            }
            printer.print(&part, offset)?;
            offset = part.next_offset;
            // Without following, the end is where it was at first: a job may print faster than this reads.
            let end = *until.get_or_insert(part.size);
            if part.ended || offset >= end {
                return printer.end_line();
            }
        }
    }
}

fn decode(part: &PartBody) -> Result<Vec<u8>, Failure> {
    BASE64.decode(&part.data).map_err(|error| Failure::because("decode log", &error))
}

/// Writes the parts of one stream.
struct Printer {
    style: Style,
    filter: TerminalFilter,
    is_within_line: bool,
}

impl Printer {
    /// `asked` is the offset that was requested.
    fn print(&mut self, part: &Typed<PartBody>, asked: u64) -> Result<(), Failure> {
        if self.style == Style::Json {
            return output::line(&part.raw.to_string());
        }
        let dropped = part.offset.saturating_sub(asked);
        if dropped > 0 {
            self.end_line()?;
            self.filter = TerminalFilter::default();
            say(&format!("[{dropped} bytes were dropped]"));
        }
        let data = decode(part)?;
        if self.style == Style::Raw {
            return output::bytes(&data);
        }
        let text = self.filter.push(&data);
        self.write(&text)
    }

    fn end_line(&mut self) -> Result<(), Failure> {
        if self.is_within_line { self.write("\n") } else { Ok(()) }
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        self.is_within_line = text.chars().next_back().map_or(self.is_within_line, |last| last != '\n');
        if self.style == Style::Messages {
            return Ok(std::io::stderr().write_all(text.as_bytes())?);
        }
        output::bytes(text.as_bytes())
    }
}
