//! The queue of proposals: a bounded queue, and a pipeline of batches into the log.
//!
//! Commands that wait together are proposed together: on the leader as one log entry, on a follower as one request to
//! the leader. Several batches are in flight, so that disk and network work overlaps; commands that arrive meanwhile
//! form the next batch.
//!
//! Invariants
//!
//! * A proposal is answered `NoLeader` or `Overloaded`, or retried, only if it certainly had no effect. If it may
//!   have had one, the answer is `Unknown`.
//! * At the limit ([`super::Options::inflight`] commands, or [`BYTES_MAX`]) new proposals are refused at once. A
//!   proposal holds its permits until its outcome is known.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::request;
use tokio::sync::{AcquireError, Semaphore, mpsc, oneshot};
use tokio::time::{timeout, timeout_at};

use super::codec::Encoded;
use super::context::NodeContext;
use super::proposal::{PendingProposal, Permits, QUEUED, Scope, cancel};
use super::propose;
use super::{Committed, Error};

/// Limit for the bytes of commands in one log entry. A larger command gets an entry of its own.
pub(super) const RECORD_BYTES: usize = 1 << 20;

/// Limit for the commands in one log entry.
pub(super) const RECORD_COMMANDS: usize = 8192;

/// Limit for the bytes of commands that are queued or in flight, and so for the queue's memory.
const BYTES_MAX: usize = 256 << 20;

/// Batches in flight. More of them overlap fsync and round trips better.
const PIPELINE: u32 = 8;

/// Least time between two batches while one is in flight, unless they are full. Most of a busy node's work is per entry
/// and per message, not per command. A lone command does not wait, and on a far link none waits for longer than this.
const SPACING: Duration = Duration::from_millis(10);

/// How long commands that are not urgent wait for others, to share their log entry.
const LINGER: Duration = Duration::from_millis(5);

/// Extra time after a proposal's limit, so that its outcome can still be reported.
const ANSWER_MARGIN: Duration = Duration::from_millis(100);

/// Commands to propose together.
pub(super) struct CommandBatch {
    pub commands: Encoded,
    /// Whether new jobs are among them, which a full disk refuses.
    pub submits: bool,
    /// Whether a client waits for their effect.
    pub urgent: bool,
}

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct ProposalQueue {
    context: Arc<NodeContext>,
    queue: mpsc::Sender<PendingProposal>,
    /// Permits for the number of commands.
    command_permits: Arc<Semaphore>,
    /// Permits for their size in KiB.
    kib_permits: Arc<Semaphore>,
    capacity: usize,
}

impl ProposalQueue {
    pub fn open(context: Arc<NodeContext>, tasks: &Tasks) -> Self {
        let capacity = context.options.inflight.clamp(1, 1 << 20);
        let (queue, proposals) = mpsc::channel(capacity);
        tasks.spawn_until_stopped("proposal-queue", run(context.clone(), proposals, tasks.clone()));
        let kib_permits = Arc::new(Semaphore::new(BYTES_MAX >> 10));
        Self { context, queue, command_permits: Arc::new(Semaphore::new(capacity)), kib_permits, capacity }
    }

    /// The most commands in one proposal. One that needs the whole capacity would have to wait until nothing else is
    /// in flight.
    pub fn proposal_commands_max(&self) -> usize {
        (self.capacity / 2).clamp(1, RECORD_COMMANDS)
    }

    /// Queues a proposal and waits for its outcome. With `waits_for_capacity`, also waits for capacity.
    pub async fn submit(
        &self,
        batch: CommandBatch,
        scope: Scope,
        limit: Duration,
        waits_for_capacity: bool,
    ) -> Result<Committed, Error> {
        let begun = clock::instant();
        let CommandBatch { commands, submits, urgent } = batch;
        let permits = self.reserve(&commands, limit, waits_for_capacity).await?;
        let (reply, answer) = oneshot::channel();
        let state = Arc::new(AtomicU8::new(QUEUED));
        let deadline = begun + limit;
        let request = request::current();
        let proposal = PendingProposal {
            commands,
            submits,
            urgent,
            waits_for_capacity,
            request,
            scope,
            deadline,
            state: state.clone(),
            reply,
            permits,
        };
        self.queue.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Error::Overloaded,
            mpsc::error::TrySendError::Closed(_) => Error::Stopping,
        })?;
        match timeout(limit.saturating_sub(begun.elapsed()) + ANSWER_MARGIN, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) if cancel(&state) => Err(Error::Stopping),
            Ok(Err(_)) => Err(Error::Unknown("the node is stopping".into())),
            Err(_) if cancel(&state) => Err(self.not_reached()),
            Err(_) => Err(Error::Unknown(format!("no outcome within {} ms", limit.as_millis()))),
        }
    }

    /// Reserves capacity for commands. With `waits_for_capacity`, waits for it.
    async fn reserve(&self, commands: &Encoded, limit: Duration, waits_for_capacity: bool) -> Result<Permits, Error> {
        let (command_permits, kib_permits) = (self.command_permits.clone(), self.kib_permits.clone());
        let kib = u32::try_from(commands.bytes.0.len() >> 10).unwrap_or(u32::MAX) + 1;
        if waits_for_capacity {
            let both = async {
                let by_count = command_permits.acquire_many_owned(commands.count).await?;
                Ok((by_count, kib_permits.acquire_many_owned(kib).await?))
            };
            let both: Result<Permits, AcquireError> = timeout(limit, both).await.map_err(|_| Error::Overloaded)?;
            return both.map_err(|_| Error::Stopping);
        }
        let by_count = command_permits.try_acquire_many_owned(commands.count).map_err(|_| Error::Overloaded)?;
        Ok((by_count, kib_permits.try_acquire_many_owned(kib).map_err(|_| Error::Overloaded)?))
    }

    /// The error for a proposal that never left the queue.
    fn not_reached(&self) -> Error {
        if self.context.has_leader() { Error::Overloaded } else { Error::NoLeader }
    }

    /// Whether this node could propose for `scope` now.
    pub fn admits(&self, scope: Scope) -> bool {
        scope.allows(self.context.route())
    }
}

/// Packs queued proposals into batches, and delivers them.
async fn run(context: Arc<NodeContext>, mut proposals: mpsc::Receiver<PendingProposal>, tasks: Tasks) {
    let slots = Arc::new(Semaphore::new(PIPELINE as usize));
    let mut next = proposals.recv().await;
    while let Some(first) = next.take() {
        let Ok(slot) = slots.clone().acquire_owned().await else { return };
        let (batch, beyond) = gather(first, &mut proposals).await;
        let context = context.clone();
        tasks.spawn_until_stopped("deliver", async move {
            propose::deliver(&context, batch).await;
            drop(slot);
        });
        next = match beyond {
            Some(proposal) => Some(proposal),
            None => next_after_spacing(&mut proposals, &slots).await,
        };
    }
}

/// The first proposal of the next batch, once no batch is in flight or [`SPACING`] has passed.
async fn next_after_spacing(
    proposals: &mut mpsc::Receiver<PendingProposal>,
    slots: &Semaphore,
) -> Option<PendingProposal> {
    drop(timeout(SPACING, slots.acquire_many(PIPELINE)).await);
    proposals.recv().await
}

/// Collects the proposals of one log entry, and returns the first that no longer fits. If none of them is urgent,
/// waits up to [`LINGER`] for an urgent one, because each entry costs every member a sync.
async fn gather(
    first: PendingProposal,
    proposals: &mut mpsc::Receiver<PendingProposal>,
) -> (Vec<PendingProposal>, Option<PendingProposal>) {
    let until = tokio::time::Instant::from_std(clock::instant() + LINGER);
    let (mut commands, mut bytes) = (first.commands.count as usize, first.commands.bytes.0.len());
    let mut urgent = first.urgent;
    let mut batch = vec![first];
    loop {
        let proposal = match proposals.try_recv() {
            Ok(proposal) => proposal,
            Err(_) if urgent => return (batch, None),
            Err(_) => match timeout_at(until, proposals.recv()).await {
                Ok(Some(proposal)) => proposal,
                _ => return (batch, None),
            },
        };
        commands += proposal.commands.count as usize;
        bytes += proposal.commands.bytes.0.len();
        if commands > RECORD_COMMANDS || bytes > RECORD_BYTES {
            return (batch, Some(proposal));
        }
        urgent |= proposal.urgent;
        batch.push(proposal);
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::*;
    use crate::proposal::SENT;

    /// Records how many permits were free when it was woken.
    struct Handle {
        permits: Arc<Semaphore>,
        found: AtomicUsize,
    }

    impl Wake for Handle {
        fn wake(self: Arc<Self>) {
            self.found.store(self.permits.available_permits(), Ordering::SeqCst);
        }
    }

    fn proposal(
        permits: &Arc<Semaphore>,
        urgent: bool,
    ) -> (PendingProposal, oneshot::Receiver<Result<Committed, Error>>) {
        let permit = || permits.clone().try_acquire_many_owned(1).unwrap();
        let (reply, answer) = oneshot::channel();
        let proposal = PendingProposal {
            commands: Encoded::default(),
            submits: false,
            urgent,
            waits_for_capacity: false,
            request: None,
            scope: Scope::Anywhere,
            deadline: clock::instant(),
            state: Arc::new(AtomicU8::new(SENT)),
            reply,
            permits: (permit(), permit()),
        };
        (proposal, answer)
    }

    #[tokio::test]
    async fn commands_that_are_not_urgent_wait_for_urgent_ones() {
        let permits = Arc::new(Semaphore::new(9));
        let (queue, mut proposals) = mpsc::channel(9);
        let [other, urgent] = [false, true].map(|urgent| proposal(&permits, urgent).0);
        let later = async {
            tokio::task::yield_now().await;
            queue.send(urgent).await.unwrap();
        };
        let ((batch, beyond), ()) = tokio::join!(gather(other, &mut proposals), later);
        assert_eq!((batch.len(), beyond.is_none()), (2, true));
        for urgent in [false, true] {
            let (batch, _) = gather(proposal(&permits, urgent).0, &mut proposals).await;
            assert_eq!(batch.len(), 1, "a waiting command must be sent in the end");
        }
    }

    #[test]
    fn capacity_is_released_before_the_client_gets_its_answer() {
        let permits = Arc::new(Semaphore::new(2));
        let (proposal, answer) = proposal(&permits, true);

        let client = Arc::new(Handle { permits, found: AtomicUsize::new(0) });
        let mut answer = pin!(answer);
        assert!(answer.as_mut().poll(&mut Context::from_waker(&Waker::from(client.clone()))).is_pending());
        proposal.answer(Err(Error::Stopping));
        assert_eq!(client.found.load(Ordering::SeqCst), 2);
    }
}
