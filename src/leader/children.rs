//! Releases jobs whose parents have completed, fails those whose parents have not, and retries them with their parents.
//!
//! A new leader looks at every child once. After that it looks only at those that the journal's events concern. It
//! remembers one parent that blocks each child, and looks again only when that one changes, or any parent fails. So the
//! work grows with the number of links between parents and children.
//!
//! Invariants
//!
//! * A child stays in the list to look at until its command is in the log.
//! * The state is read, and commands are sent, in bounded portions.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_consensus as consensus;
use ciro_domain::jobs::dependencies::{ChildCommand, PARENTS_MAX, Verdict};
use ciro_domain::jobs::job::Cause;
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
        term.context.client.read(|state| duty.note_arrived_saves(state));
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
    /// For each child that waits, the position of a parent that blocks it. Earlier parents did not.
    blockers: BTreeMap<JobId, (usize, JobId)>,
    /// The size of `blockers` after children that left memory were last removed from it.
    blockers_kept: usize,
    /// The children that wait for a last save. No event tells of its arrival.
    awaiting_saves: BTreeSet<JobId>,
}

impl Children {
    /// Notes the children that the next events concern. False if there are no more events.
    fn read_events(&mut self, state: &State) -> bool {
        let journal = state.journal();
        let seen = self.seen.filter(|seen| seen + 1 >= journal.first_seq() && state.all_children().next().is_some());
        let Some(seen) = seen else {
            self.blockers.clear();
            self.unchecked.extend(state.all_children());
            self.seen = Some(journal.last_seq());
            return false;
        };
        let events = journal.after(seen, EVENTS_MAX);
        for entry in &events {
            self.seen = Some(entry.seq);
            let Event::Job { job, state: new, cause, .. } = entry.event else { continue };
            if new.is_final() || cause == Cause::Reopened {
                state.children(job).for_each(|child| self.on_parent_changed(state, child, job, new));
            }
            self.blockers.remove(&job);
            if state.job(job).is_some_and(|job| job.spec.awaits_parents()) {
                self.unchecked.insert(job);
            }
        }
        if self.blockers.len() > 2 * self.blockers_kept {
            self.blockers.retain(|child, _| state.job(*child).is_some());
            self.blockers_kept = self.blockers.len();
        }
        !events.is_empty()
    }

    fn note_arrived_saves(&mut self, state: &State) {
        let has_arrived = |id: &JobId| state.job(*id).is_none_or(|child| !state.awaits_last_save(child));
        self.unchecked.extend(self.awaiting_saves.extract_if(.., has_arrived));
    }

    fn on_parent_changed(&mut self, state: &State, child: JobId, parent: JobId, new: JobState) {
        if state.job(child).is_some_and(|it| it.state == JobState::Pending && it.spec.fails_with(parent, Some(new))) {
            self.blockers.remove(&child);
        }
        if self.blockers.get(&child).is_none_or(|(_, blocker)| *blocker == parent) {
            self.unchecked.insert(child);
        }
    }

    async fn step(&mut self, term: &TermContext, tasks: &Tasks) -> Result<(), consensus::Error> {
        let client = &term.context.client;
        let portion = client.read(|state| {
            self.next_portion(state, |id| state.job(id).map(|job| job.state).or_else(|| client.archived_state(id)))
        });
        let (mut commands, mut unreadable) = (Vec::new(), BTreeSet::new());
        for (child, verdict) in portion.due {
            let job = child.id;
            let command = match verdict {
                Verdict::Wait => continue,
                Verdict::Retry => Ok(Command::Retry { job }),
                Verdict::Fail(parent, state) => fail(client, &child, (parent, state), tasks).await.map(Command::Child),
                Verdict::Release => release(client, &child, tasks).await.map(Command::Child),
            };
            match command {
                Ok(command) => commands.push(command),
                Err(error) => {
                    warn!(%job, error, "cannot read a job that this one waits for");
                    unreadable.insert(job);
                }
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

    /// `look_up` gives the state of a parent, in memory or in the archive.
    fn next_portion(&mut self, state: &State, look_up: impl Fn(JobId) -> Option<JobState>) -> Portion {
        let (mut portion, looked) = (Portion::default(), Cell::new(0));
        let state_of = |parent| {
            looked.set(looked.get() + 1);
            look_up(parent)
        };
        let next = self.next_to_check.take().unwrap_or(JobId([0; 16]));
        for &id in self.unchecked.range(next..).chain(self.unchecked.range(..next)) {
            if looked.get() + portion.checked.len() >= PARENTS_MAX || portion.due.len() >= COMMANDS_MAX {
                self.next_to_check = Some(id);
                break;
            }
            portion.checked.push(id);
            let Some(child) = state.job(id) else { continue };
            let earlier = self.blockers.remove(&id);
            if let Some(blocker) = earlier.and_then(|(position, _)| next_blocker(child, position, state_of)) {
                self.blockers.insert(id, blocker);
                continue;
            }
            match child.verdict(state_of) {
                Verdict::Wait => self.blockers.extend(next_blocker(child, 0, state_of).map(|blocker| (id, blocker))),
                verdict @ Verdict::Fail(..) => portion.fail_with_descendants(state, child, verdict),
                // An update has submitted another job for the same work.
                Verdict::Retry if state.batches().has_left(child, None) => {}
                Verdict::Release if state.awaits_last_save(child) => _ = self.awaiting_saves.insert(id),
                verdict => portion.due.push((Arc::clone(child), verdict)),
            }
        }
        portion
    }
}

/// The first parent from position `from` on that keeps the child as it is: an unfinished one while the child is pending,
/// and one that has failed while the child has.
fn next_blocker(child: &Job, from: usize, state_of: impl Fn(JobId) -> Option<JobState>) -> Option<(usize, JobId)> {
    let blocks = |parent: JobId| match child.state {
        JobState::Pending => state_of(parent).is_some_and(|state| !state.is_final()),
        _ => child.spec.fails_with(parent, state_of(parent)),
    };
    let mut later = child.spec.parents().iter().copied().enumerate().skip(from);
    later.find(|(_, parent)| blocks(*parent))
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
            let children = state.children(parent).take(COMMANDS_MAX).filter_map(|id| state.job(id));
            for child in children.filter(|child| child.spec.fails_with(parent, Some(JobState::Failed))) {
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

/// The command for a child whose parent did not complete. It tells nothing about the job of another owner.
///
/// # Errors
///
/// As [`release`].
async fn fail(
    client: &consensus::Handle,
    child: &Job,
    (parent, state): (JobId, Option<JobState>),
    tasks: &Tasks,
) -> Result<ChildCommand, String> {
    let known = match client.read(|state| state.job(parent).cloned()) {
        Some(known) => Some(known),
        None => archived(client, parent, tasks).await?,
    };
    let is_own = known.is_some_and(|parent| child.may_be_child_of(&parent));
    Ok(ChildCommand::Fail { job: child.id, parent, state: state.filter(|_| is_own) })
}

async fn archived(client: &consensus::Handle, id: JobId, tasks: &Tasks) -> Result<Option<Arc<Job>>, String> {
    let client = client.clone();
    let archived = tasks.spawn_blocking(move || client.archived(id)).await.map_err(|error| error.to_string())?;
    Ok(archived.map_err(|error| error.to_string())?.map(|archived| archived.job))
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
            known.extend(archived(client, id, tasks).await?.map(|parent| (id, parent)));
        }
        if !known.get(&id).is_some_and(|parent| child.may_be_child_of(parent)) {
            return Ok(ChildCommand::Fail { job, parent: id, state: None });
        }
    }
    let sources: Vec<&Job> = child.spec.output_parents().filter_map(|id| known.get(&id).map(AsRef::as_ref)).collect();
    Ok(ChildCommand::release(job, &sources))
}
