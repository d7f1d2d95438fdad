//! Golden tests: the scripts in `src/domain/tests/stories`, each with its expected output.
//!
//! A line is one command, applied as one log record, or one query of the state. `UPDATE_GOLDENFILES=1 cargo test
//! golden` rewrites the output; review the difference. Jobs are `j1`…, workers `w1`…; times are `300ms`, `31s`,
//! `2m`. A command without `at` or `term` uses that of the one before.
//!
//! The invariants are checked after every record. At the end of each script, a snapshot must restore the same
//! state.

mod arguments;
mod features;

use std::error::Error;
use std::fmt::Write as _;

use goldenscript::{ArgumentConsumer, Command as Line};

use self::arguments::{
    Parsed as _, draft_register, draft_submit, job_arg, milliseconds, number, sink, text, with_duration, worker_arg,
};
use super::fixture::{check, complete, fail, job, keep, reread, worker};
use crate::apply::Position;
use crate::basics::ids::{JobId, Price, WorkerId};
use crate::basics::time::Timestamp;
use crate::command::{Applied, Command, LogEntry, Reply};
use crate::jobs::attempt::{Attempt, Vote};
use crate::jobs::job::{Job, JobState};
use crate::jobs::retry_delay::retry_delay_ms;
use crate::journal::Event;
use crate::state::{LIMITS, State};
use crate::workers::matching::misfits;
use crate::workers::reputation::{Change, RULES, Rules};
use crate::workers::worker::Liveness;

type Outcome<T> = Result<T, Box<dyn Error>>;

struct Story {
    state: State,
    at: u64,
    term: u64,
}

impl goldenscript::Runner for Story {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &goldenscript::Context) -> Outcome<String> {
        let mut args = line.consume_args();
        if let Some(at) = args.take_key("at") {
            self.at = milliseconds(at)?;
        }
        self.term = args.parsed("term")?.unwrap_or(self.term);
        let text = match self.command(&line.name, &mut args)? {
            Some(command) => self.apply(command),
            None => self.look(&line.name, &mut args)?,
        };
        args.reject_next()?;
        Ok(text)
    }

    fn end_script(&mut self) -> Outcome<()> {
        check(&reread(&self.state));
        Ok(())
    }
}

impl Story {
    fn command(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Outcome<Option<Command>> {
        if let Some(command) = self.attempt_command(name, args)? {
            return Ok(Some(command));
        }
        Ok(Some(match name {
            "submit" => draft_submit(args)?,
            "cancel" => Command::Cancel { job: job_arg(args)?, reason: text(args, "reason", "no longer wanted") },
            "register" => draft_register(args)?,
            "unregister" => Command::UnregisterWorker { worker: worker_arg(args)? },
            "drain" => Command::Drain { worker: worker_arg(args)? },
            "resume" => Command::Resume { worker: worker_arg(args)? },
            "verdict" => {
                let worker = worker_arg(args)?;
                let verdict = match args.next_pos().ok_or("verdict?")? {
                    "online" => Liveness::Online,
                    "unhealthy" => Liveness::Unhealthy,
                    "offline" => Liveness::Offline,
                    other => return Err(format!("no verdict {other}").into()),
                };
                Command::SetLiveness { worker, liveness: verdict }
            }
            "rules" => Command::SetRules(Rules { completed: args.parsed("completed")?.unwrap_or(15), ..RULES }),
            "retry" => Command::Retry { job: job_arg(args)? },
            "deadline" => Command::PassDeadline { job: job_arg(args)? },
            "delivered" => {
                let sink = sink(args.next_pos().ok_or("sink?")?)?;
                Command::Delivered { sink, through: args.parsed("through")?.ok_or("through?")? }
            }
            _ => return self.feature_command(name, args),
        }))
    }

    /// Commands about an attempt. By default that is the attempt in force, and its worker.
    fn attempt_command(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Outcome<Option<Command>> {
        if !["assign", "start", "renew", "expire", "decline", "complete", "fail"].contains(&name) {
            return Ok(None);
        }
        let id = self.job_or_check(args)?;
        let known = self.state.job(id);
        let current = known.map_or(0, |job| job.attempt);
        let named = args.take_key("worker").map(|arg| number(arg, 'w')).transpose()?.map(worker);
        let mine = known.and_then(|job| job.attempt_of(named?)).map(|it| it.number);
        let attempt = mine.filter(|_| name != "assign").unwrap_or(current + u32::from(name == "assign"));
        let attempt = args.parsed("attempt")?.unwrap_or(attempt);
        let holder = known.and_then(|job| job.attempts.last()).map(|it| it.award.worker);
        let worker = named.or(holder).unwrap_or_default();
        let lease_ms = milliseconds(&text(args, "lease", "30s"))?;
        Ok(Some(match name {
            "assign" => {
                let price = Price(args.parsed("price")?.unwrap_or(5));
                match args.parsed("hourly")?.map(Price) {
                    Some(hourly_part) => {
                        Command::AssignHourly { job: id, attempt, worker, price, lease_ms, evidence: None, hourly_part }
                    }
                    None => Command::Assign { job: id, attempt, worker, price, lease_ms, evidence: None },
                }
            }
            "start" => Command::Started { job: id, attempt, worker },
            "renew" => Command::Renew { job: id, attempt, lease_ms },
            "expire" => Command::Expire { job: id, attempt },
            "decline" => Command::Decline { job: id, attempt, worker },
            "complete" => match args.parsed("kept")? {
                Some(size) => keep(id, attempt, worker, size),
                None => with_duration(complete(id, attempt, worker, text(args, "output", "done").as_bytes()), args)?,
            },
            _ => {
                let mut command = fail(id, attempt, worker, args.parsed("retryable")?.unwrap_or(true));
                if let (Command::Fail(fail), Some(code)) = (&mut command, args.take_key("code")) {
                    code.clone_into(&mut fail.code);
                }
                with_duration(command, args)?
            }
        }))
    }

    fn apply(&mut self, command: Command) -> String {
        let seen = self.state.journal().last_seq();
        let position = Position { index: self.state.applied() + 1, term: self.term };
        let replies = self.state.apply(position, &LogEntry { at: Timestamp(self.at), commands: vec![command] });
        check(&self.state);
        let mut out = String::new();
        for reply in &replies {
            writeln!(out, "{}", self.reply(reply)).unwrap();
        }
        // Events about other jobs and workers than the reply's.
        let told = told_of(replies.first());
        for entry in self.state.journal().after(seen, usize::MAX) {
            if told != Some(subject(&entry.event)) {
                writeln!(out, "  {}", self.event(&entry.event)).unwrap();
            }
        }
        out
    }

    fn reply(&self, reply: &Reply) -> String {
        match reply {
            Ok(Applied::Submitted { job, created: true }) => self.job_line(*job),
            Ok(Applied::Submitted { job, created: false }) => format!("known: {}", self.job_line(*job)),
            Ok(Applied::Job { job, .. }) => self.job_line(*job),
            Ok(Applied::Worker { worker }) => self.worker_line(*worker),
            Ok(Applied::Unchanged) => "unchanged".to_owned(),
            Ok(Applied::Delivered { through }) => format!("delivered through {through}"),
            Ok(other) => format!("{other:?}"),
            Err(refusal) => short(&format!("{}: {refusal}", refusal.code())),
        }
    }

    fn job_line(&self, id: JobId) -> String {
        let Some(job) = self.state.job(id) else { return format!("{} is forgotten", name_of(id)) };
        let mut line = format!("{} {} attempt={}", name_of(id), job.state.as_str(), job.attempt);
        let award = job.attempts.first().map(|it| &it.award).filter(|_| job.spec.redundancy <= 1);
        if let Some(award) = award {
            write!(line, " worker=w{} price={}", award.worker.0[0], award.price).unwrap();
        }
        if let (JobState::Assigned | JobState::Running, Some(award)) = (job.state, award) {
            write!(line, " lease_until={}", time(award.lease_until)).unwrap();
        }
        if job.spec.redundancy > 1 {
            let attempts: Vec<String> = job.attempts.iter().map(|it| run_text(job, it)).collect();
            write!(line, " runs=[{}]", attempts.join(" ")).unwrap();
        }
        if job.failures > 0 {
            write!(line, " failures={}", job.failures).unwrap();
        }
        if let Some(error) = &job.error {
            write!(line, " error={}", error.code).unwrap();
        }
        if job.state == JobState::Pending && job.next_attempt_at > self.state.now() {
            write!(line, " not before {}", time(job.next_attempt_at)).unwrap();
        }
        line
    }

    fn worker_line(&self, id: WorkerId) -> String {
        let Some(worker) = self.state.worker(id) else { return format!("w{} is gone", id.0[0]) };
        let held: Vec<String> = self.state.jobs_of(id).into_iter().flatten().map(|id| name_of(*id)).collect();
        let (state, room) = (self.state.worker_state(worker), self.state.free_slots(worker));
        let mut line = format!("w{} {} room={room}", id.0[0], state.as_str());
        if !held.is_empty() {
            write!(line, " holds={}", held.join(",")).unwrap();
        }
        for (name, count) in [("completed", worker.completed), ("failed", worker.failed), ("lost", worker.lost)] {
            if count > 0 {
                write!(line, " {name}={count}").unwrap();
            }
        }
        line
    }

    fn event(&self, event: &Event) -> String {
        match event {
            Event::Job { job, state, attempt, cause, worker } => {
                let worker = worker.map_or(String::new(), |worker| format!(" worker=w{}", worker.0[0]));
                format!("{} {} attempt={attempt} cause={cause:?}{worker}", name_of(*job), state.as_str())
            }
            Event::Worker { worker, state } => format!("w{} {}", worker.0[0], state.as_str()),
            Event::WorkerCame { worker } => format!("w{} online", worker.0[0]),
            Event::WorkerGone { worker } => format!("w{} gone", worker.0[0]),
            Event::Letter => "dead letter".to_owned(),
            Event::Replay { letter } => format!("dead letter {letter} replayed"),
        }
    }

    fn look(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Outcome<String> {
        Ok(match name {
            "limits" => self.set_limits(args)?,
            "job" => self.job_line(job_arg(args)?),
            "bill" => self.bill(job_arg(args)?)?,
            "dead" => lines(self.state.jobs_after(None).filter(|job| job.is_dead()).map(|job| self.job_line(job.id))),
            "jobs" => lines(self.state.jobs_after(None).map(|job| self.job_line(job.id))),
            "active" => lines(self.state.active_jobs_after(None).map(|job| self.job_line(job.id))),
            "open" => {
                let now = self.state.now().max(Timestamp(self.at));
                let open: Vec<String> = self.state.open_jobs(now).map(|job| name_of(job.id)).collect();
                format!("open: {}", if open.is_empty() { "none".to_owned() } else { open.join(" ") })
            }
            "overdue" => {
                let overdue = self.state.overdue(Timestamp(self.at)).map(name_of);
                format!("overdue: {}", overdue.collect::<Vec<_>>().join(" "))
            }
            "stalled" => {
                let stalled = self.state.stalled(Timestamp(self.at)).map(name_of);
                format!("stalled: {}", stalled.collect::<Vec<_>>().join(" "))
            }
            "tells" => format!("time would tell: {}", self.state.needs_tick(Timestamp(self.at))),
            "worker" => self.worker_line(worker_arg(args)?),
            // Sets a reputation directly.
            "trust" => {
                let (worker, value) = (worker_arg(args)?, args.parsed("to")?.ok_or("to?")?);
                let worker = self.state.workers.get_mut(&worker).ok_or("no such worker")?;
                std::sync::Arc::make_mut(worker).reputation = value;
                String::new()
            }
            "reputation" => {
                let worker = self.state.worker(worker_arg(args)?).ok_or("no such worker")?;
                let times = |c: &Change| if c.times > 1 { format!(" ×{}", c.times) } else { String::new() };
                let tell =
                    |c: &Change| format!("{} {}{} {:+} = {}", time(c.at), c.fact.as_str(), times(c), c.delta, c.value);
                format!("{} now {}", lines(worker.changes.iter().map(tell)), worker.reputation)
            }
            "workers" => lines(self.state.workers().map(|worker| self.worker_line(worker.id))),
            "bytes" => self.bytes_line(job_arg(args)?),
            "history" => self.history(job_arg(args)?)?,
            "journal" => self.journal(args.parsed("after")?.unwrap_or(0)),
            "misfits" => self.misfits(job_arg(args)?, worker_arg(args)?)?,
            "counts" => {
                let counts = self.state.job_counts().into_iter().filter(|(_, count)| *count > 0);
                let counts: Vec<String> = counts.map(|(state, count)| format!("{}={count}", state.as_str())).collect();
                format!("{} ever={}", counts.join(" "), self.state.submitted_total())
            }
            "ceiling" => {
                let job = self.state.job(job_arg(args)?).ok_or("no such job")?;
                let at = Timestamp(self.at);
                let next = job.spec.max_price.and_then(|most| job.ceiling_reaches(most)).map(time);
                format!("{:?} at {}, most from {next:?}", job.ceiling(at).map(|price| price.0), time(at))
            }
            "backoff" => {
                let job = self.state.job(job_arg(args)?).ok_or("no such job")?;
                lines((1..=4).map(|n| format!("after failure {n}: {}ms", retry_delay_ms(&job.spec.retry, job.id, n))))
            }
            other => return Err(format!("no such line: {other}").into()),
        })
    }

    fn set_limits(&mut self, args: &mut ArgumentConsumer<'_>) -> Outcome<String> {
        let limits = &mut self.state.limits;
        while let Some((name, value)) = args.next_key() {
            let value = value.parse()?;
            match name {
                "backlog" => limits.backlog = value,
                "classes" => limits.classes = value,
                "classes_in_all" => limits.classes_in_all = value,
                "backlog_bytes" => limits.backlog_bytes = value,
                "finished" => (limits.finished, limits.segment_jobs) = (value, 1),
                "finished_bytes" => limits.finished_bytes = value,
                "ballot_bytes" => limits.ballot_bytes = value,
                "evidence_bytes" => limits.evidence_bytes = value,
                "idempotency_keys" => limits.idempotency_keys = value,
                "workers" => limits.workers = value,
                "journal_keep" => limits.journal_keep = value,
                "journal_max" => limits.journal_max = value,
                other => return Err(format!("no limit {other}").into()),
            }
        }
        Ok(String::new())
    }

    fn bytes_line(&self, id: JobId) -> String {
        let show = |bytes: Option<&std::sync::Arc<[u8]>>| {
            bytes.map_or("none".to_owned(), |bytes| format!("{:?}", String::from_utf8_lossy(bytes)))
        };
        format!("{} payload={} output={}", name_of(id), show(self.state.payload(id)), show(self.state.output(id)))
    }

    fn history(&self, id: JobId) -> Outcome<String> {
        let job: &Job = self.state.job(id).ok_or("no such job")?;
        Ok(lines(job.history.iter().map(|line| {
            let worker = line.worker.map_or(String::new(), |worker| format!(" worker=w{}", worker.0[0]));
            let state = line.state.as_str();
            format!("{} index={} {state} attempt={} {:?}{worker}", time(line.at), line.index, line.attempt, line.cause)
        })))
    }

    fn journal(&self, after: u64) -> String {
        let journal = self.state.journal();
        let entries = journal.after(after, usize::MAX).into_iter();
        let mut out = lines(entries.map(|entry| format!("{} {}", entry.seq, self.event(&entry.event))));
        let cursors: Vec<String> = journal.cursors().map(|(sink, at)| format!("{sink:?}={at}")).collect();
        write!(out, "first={} last={} {}", journal.first_seq(), journal.last_seq(), cursors.join(" ")).unwrap();
        out
    }

    fn misfits(&self, id: JobId, worker: WorkerId) -> Outcome<String> {
        let job = self.state.job(id).ok_or("no such job")?;
        let worker = self.state.worker(worker).ok_or("no such worker")?;
        let lacking = misfits(&job.spec, worker, None).into_iter();
        Ok(lines(lacking.map(|m| m.to_string())))
    }
}

/// An attempt of a job with redundancy: number, worker, result or state, and the amount owed.
fn run_text(job: &Job, attempt: &Attempt) -> String {
    let result_summary = match attempt.vote() {
        Some(Vote::Output(vote)) => format!("{:02x}", vote.output_sha256.0[0]),
        Some(Vote::Failure(error)) => error.code.clone(),
        None if job.state.is_final() => "cancelled".to_owned(),
        None if attempt.is_disconnected() => "adrift".to_owned(),
        None if attempt.award.started_at.is_some() => "running".to_owned(),
        None => "assigned".to_owned(),
    };
    let owed = job.owed(attempt).map_or(String::new(), |owed| format!(" owed={owed}"));
    format!("{}:w{}={result_summary}{owed}", attempt.number, attempt.award.worker.0[0])
}

fn time(at: Timestamp) -> String {
    let (seconds, rest) = (at.0 / 1_000, at.0 % 1_000);
    if rest == 0 { format!("{seconds}s") } else { format!("{seconds}.{rest:03}s") }
}

fn name_of(id: JobId) -> String {
    if id == job(id.0[0]) { format!("j{}", id.0[0]) } else { "check".to_owned() }
}

/// Replaces ids by short names.
fn short(text: &str) -> String {
    (1..20).fold(text.to_owned(), |text, n| {
        text.replace(&job(n).to_string(), &format!("j{n}")).replace(&worker(n).to_string(), &format!("w{n}"))
    })
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.fold(String::new(), |all, line| all + &line + "\n")
}

/// The job or worker that an event is about.
fn subject(event: &Event) -> (Option<JobId>, Option<WorkerId>) {
    match event {
        Event::Job { job, .. } => (Some(*job), None),
        Event::Worker { worker, .. } => (None, Some(*worker)),
        Event::WorkerCame { worker } | Event::WorkerGone { worker } => (None, Some(*worker)),
        Event::Letter | Event::Replay { .. } => (None, None),
    }
}

fn told_of(reply: Option<&Reply>) -> Option<(Option<JobId>, Option<WorkerId>)> {
    match reply?.as_ref().ok()? {
        Applied::Submitted { job, .. } | Applied::Job { job, .. } => Some((Some(*job), None)),
        Applied::Worker { worker } => Some((None, Some(*worker))),
        _ => None,
    }
}

fn run_script(name: &str) {
    let path = format!("{}/tests/stories/{name}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut Story { state: State::within(LIMITS), at: 0, term: 1 }, path).unwrap();
}

macro_rules! golden_tests {
    ($($name:ident)*) => {
        $(#[test] fn $name() { run_script(stringify!($name)); })*

        #[test]
        fn every_script_has_a_test() {
            let mut names: Vec<String> = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stories"))
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect();
            names.sort();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}

golden_tests! {
    assign_refusals
    award_and_complete
    backlog
    cancel
    checkpoints
    deadline
    decline
    disconnected_worker
    drain
    duplicate_complete
    early_failure
    exhausted_attempts
    fair_share
    forgotten_key
    hourly_part
    invalid_commands
    journal
    kept_output
    known_time
    late_result
    lot
    metered
    parents
    price_escalation
    queue
    redundancy
    redundancy_ends
    reputation
    retention
    retry
    same_submission
    second_opinion
    silent_worker
    stalled_votes
    stream
    unregister
    worker_life
}
