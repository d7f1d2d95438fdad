//! Releases jobs whose parents have completed, fails those whose parents have not, and retries them with their parents.
//!
//! A new leader looks at every child once. After that it looks only at those that the journal's events concern.
//!
//! Invariants
//!
//! * A child stays in the list to look at until its command is in the log.
//! * The state is read, and commands are sent, in bounded portions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::dependencies::{ChildCommand, PARENTS_MAX, ParentOutput, Verdict};
use ciro_domain::job::Cause;
use ciro_domain::journal::Event;
use ciro_domain::{Command, Job, JobId, JobState, State};
use tracing::{debug, warn};

use super::{RETRY_DELAY, TermContext};

/// Events that are read while the state is locked.
const EVENTS_MAX: usize = 256;

/// Commands in one log entry.
const COMMANDS_MAX: usize = 200;

pub(super) async fn run(term: TermContext, tasks: Tasks) {
    let (mut applied, mut duty) = (term.context.client.applied(), Children::default());
    loop {
        applied.borrow_and_update();
        while term.context.client.read(|state| duty.read_events(state)) {
            tokio::task::yield_now().await;
        }
        let is_done = duty.unchecked.is_empty();
        if let Err(error) = duty.step(&term, &tasks).await {
            debug!(%error, "jobs that wait for others were not changed, will be retried");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if is_done && applied.changed().await.is_err() {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[derive(Default)]
struct Children {
    /// The last event that was read; `None` at the begin of a term.
    seen: Option<u64>,
    unchecked: BTreeSet<JobId>,
    /// The portions go round, so that a child whose parent can not be read holds up no other.
    next_to_check: Option<JobId>,
}

impl Children {
    /// Notes the children that the next events concern. False if there are no more events.
    fn read_events(&mut self, state: &State) -> bool {
        let journal = state.journal();
        let seen = self.seen.filter(|seen| seen + 1 >= journal.first_seq() && state.all_children().next().is_some());
        let Some(seen) = seen else {
            self.unchecked.extend(state.all_children());
            self.seen = Some(journal.last_seq());
            return false;
        };
        let events = journal.after(seen, EVENTS_MAX);
        for entry in &events {
            self.seen = Some(entry.seq);
            let Event::Job { job, state: new, cause, .. } = entry.event else { continue };
            if new.is_final() || cause == Cause::Reopened {
                self.unchecked.extend(state.children(job));
            }
            if state.job(job).is_some_and(|job| job.spec.awaits_parents()) {
                self.unchecked.insert(job);
            }
        }
        !events.is_empty()
    }

    async fn step(&mut self, term: &TermContext, tasks: &Tasks) -> Result<(), consensus::Error> {
        let client = &term.context.client;
        let portion = client.read(|state| self.next_portion(state, |id| client.archived_state(id)));
        let (mut commands, mut unreadable) = (Vec::new(), BTreeSet::new());
        for (child, verdict) in portion.due {
            let job = child.id;
            match verdict {
                Verdict::Wait => {}
                Verdict::Retry => commands.push(Command::Retry { job }),
                Verdict::Fail(parent, state) => {
                    commands.push(Command::Child(ChildCommand::Fail { job, parent, state }))
                }
                Verdict::Release => match release(client, &child, tasks).await {
                    Ok(command) => commands.push(Command::Child(command)),
                    Err(error) => {
                        warn!(%job, error, "can not read a job that this one waits for");
                        unreadable.insert(job);
                    }
                },
            }
        }
        term.record("children", commands).await?;
        for job in portion.checked.iter().filter(|job| !unreadable.contains(job)) {
            self.unchecked.remove(job);
        }
        if !unreadable.is_empty() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// `archived` gives the state of a job in the archive.
    fn next_portion(&mut self, state: &State, archived: impl Fn(JobId) -> Option<JobState>) -> Portion {
        let (mut portion, mut parents) = (Portion::default(), 0);
        let next = self.next_to_check.take().unwrap_or(JobId([0; 16]));
        for &id in self.unchecked.range(next..).chain(self.unchecked.range(..next)) {
            if parents >= PARENTS_MAX || portion.due.len() >= COMMANDS_MAX {
                self.next_to_check = Some(id);
                break;
            }
            portion.checked.push(id);
            let Some(child) = state.job(id) else { continue };
            parents += child.spec.parents().len();
            match child.verdict(|parent| state.job(parent).map(|parent| parent.state).or_else(|| archived(parent))) {
                Verdict::Wait => {}
                verdict @ Verdict::Fail(..) => portion.fail_with_descendants(state, child, verdict),
                verdict => portion.due.push((Arc::clone(child), verdict)),
            }
        }
        portion
    }
}

#[derive(Default)]
struct Portion {
    checked: Vec<JobId>,
    due: Vec<(Arc<Job>, Verdict)>,
}

impl Portion {
    /// A chain of jobs so takes one log entry for each portion, not for each job.
    fn fail_with_descendants(&mut self, state: &State, child: &Arc<Job>, verdict: Verdict) {
        let (mut next, mut parents) = (self.due.len(), 0);
        self.due.push((Arc::clone(child), verdict));
        while let Some(parent) = self.due.get(next).map(|(job, _)| job.id) {
            for child in state.children(parent).take(COMMANDS_MAX).filter_map(|id| state.job(id)) {
                parents += child.spec.parents().len();
                if self.due.len() >= COMMANDS_MAX || parents > PARENTS_MAX {
                    return;
                }
                self.due.push((Arc::clone(child), Verdict::Fail(parent, Some(JobState::Failed))));
            }
            next += 1;
        }
    }
}

/// The command for a child whose parents have all completed.
///
/// # Errors
///
/// A parent is in a segment that this node can not read now.
async fn release(client: &consensus::Handle, child: &Job, tasks: &Tasks) -> Result<ChildCommand, String> {
    let (job, parents) = (child.id, child.spec.parents());
    let mut known: BTreeMap<JobId, Arc<Job>> =
        client.read(|state| parents.iter().filter_map(|id| Some((*id, Arc::clone(state.job(*id)?)))).collect());
    for &id in parents {
        if !known.contains_key(&id) {
            let client = client.clone();
            let archived =
                tasks.spawn_blocking(move || client.archived(id)).await.map_err(|error| error.to_string())?;
            known.extend(archived.map_err(|error| error.to_string())?.map(|archived| (id, archived.job)));
        }
        if !known.get(&id).is_some_and(|parent| child.may_be_child_of(parent)) {
            return Ok(ChildCommand::Fail { job, parent: id, state: None });
        }
    }
    let output = |id| known.get(&id)?.outcome.as_ref().map(ParentOutput::of);
    Ok(ChildCommand::Release { job, outputs: child.spec.output_parents().filter_map(output).collect() })
}
