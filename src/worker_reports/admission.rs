//! Who may work while the cluster is closed.
//!
//! The replicated state decides, and every part of a node asks the same function, [`Access::admits`]: for registrations
//! and reports, and when the leader selects workers for jobs. The mesh has no access to the state, so [`follow`] passes
//! the list on. The mesh then ignores bids and heartbeats of others, and sends them no announcements.
//!
//! Outputs that a worker stores are still fetched after its dismissal: clients were promised these results, and every
//! whole output is compared with its signed digest.
//!
//! [`Access::admits`]: ciro_domain::access::Access::admits

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_consensus::{self as consensus, Leadership};
use ciro_domain::access::{Access, AccessCommand, AccessError, Holder, WorkerInvitation};
use ciro_domain::command::{Applied, Rejection, Reply};
use ciro_domain::workers::reputation::is_banned;
use ciro_domain::{Command, State, Timestamp, WorkerId};
use ciro_mesh::Handle;
use tracing::info;

use super::{COMMIT_LIMIT, item, submit, undecided};

/// Interval of comparing the mesh's list with the state.
const INTERVAL: Duration = Duration::from_millis(250);

/// A node with an older state refuses no worker: it may have been admitted meanwhile.
const OLD_MS: u64 = 1_000;

fn answer(reply: &Reply) -> proto::WorkerReply {
    proto::WorkerReply { items: vec![item(reply)], ..Default::default() }
}

/// The refusal for a worker that is not admitted.
pub(super) fn refuse_not_admitted(client: &consensus::Handle, worker: WorkerId) -> Option<proto::WorkerReply> {
    if client.read(|state| state.access().admits(worker)) {
        return None;
    }
    let is_fresh = client.summary().staleness_ms.is_some_and(|ms| ms < OLD_MS);
    let refusal = Err(Rejection::Access(AccessError::WorkerNotAdmitted(worker)));
    Some(if is_fresh { answer(&refusal) } else { undecided(&consensus::Error::NoLeader) })
}

pub(super) fn parse_invitation(secret: &[u8]) -> Option<WorkerInvitation> {
    <[u8; 32]>::try_from(secret).ok().map(WorkerInvitation)
}

/// Admits a worker that shows an invitation. `blame` is called for an invitation that is not valid: each of them is a
/// log entry, so nobody may try many.
pub(super) async fn redeem(
    client: &consensus::Handle,
    worker: WorkerId,
    invitation: WorkerInvitation,
    blame: impl Fn(&'static str),
) -> proto::WorkerReply {
    // An invitation that gives trust is of use in an open cluster too, and this node may not know it yet.
    if let Err(error) = client.wait_linearizable(COMMIT_LIMIT).await {
        return undecided(&error);
    }
    if let Some(reply) = client.read(|state| reply_without_change(state, worker, invitation)) {
        return answer(&reply);
    }
    let redeem = AccessCommand::RedeemWorker { id: invitation.id(), worker };
    let reply = submit(client, vec![Command::Access(redeem)], COMMIT_LIMIT).await;
    match reply.items.first() {
        Some(answer) if answer.accepted => info!(%worker, "worker admitted by an invitation"),
        Some(_) => blame("unknown_invitation"),
        None => {}
    }
    reply
}

/// Admits a worker that has shown the secret which it shares with the nodes.
pub(super) async fn admit(client: &consensus::Handle, worker: WorkerId) -> proto::WorkerReply {
    if let Err(error) = client.wait_linearizable(COMMIT_LIMIT).await {
        return undecided(&error);
    }
    if client.read(|state| state.access().admits(worker)) {
        return answer(&Ok(Applied::Unchanged));
    }
    info!(%worker, "admitting a worker by the shared secret");
    submit(client, vec![Command::Access(AccessCommand::AdmitWorker { worker })], COMMIT_LIMIT).await
}

/// The reply to an invitation that needs no log entry. A person's ticket is used in an open cluster too, so that it
/// admits no second worker.
fn reply_without_change(state: &State, worker: WorkerId, invitation: WorkerInvitation) -> Option<Reply> {
    let (access, id) = (state.access(), invitation.id());
    if access.ticket(id).is_none() {
        return (access.admits(worker) && !state.trust().is_granted_by(id)).then_some(Ok(Applied::Unchanged));
    }
    match access.usable_ticket(id, Holder::Worker(worker), state.now()) {
        Ok(ticket) => ticket.is_none().then_some(Ok(Applied::Unchanged)),
        Err(refusal) => Some(Err(Rejection::Access(refusal.into()))),
    }
}

/// The state of the ticket with this id, for `ciro-worker join` before it changes anything. The time of
/// the state stands still in an idle cluster, so `now` is that of a new entry.
pub(super) fn invitation_state(state: &State, id: &[u8], now: Timestamp) -> Option<proto::InvitationState> {
    let (access, id) = (state.access(), wire::digest(id)?);
    let ticket = access.ticket(id)?;
    let worker = match ticket.holder {
        Some(holder @ Holder::Worker(worker)) if access.usable_ticket(id, holder, now).is_ok() => {
            worker.0.to_vec().into()
        }
        _ => Default::default(),
    };
    let refusal = ticket.refusal(now).map(|refusal| refusal.to_string()).unwrap_or_default();
    Some(proto::InvitationState { refusal, worker })
}

/// Tells the mesh which workers are admitted, whenever that changes. On the leader, also removes workers that are no
/// longer admitted, so that others get their jobs: the node on which an operator dismissed a worker does that too, but
/// it may have failed in between.
pub async fn follow(client: consensus::Handle, mesh: Handle) {
    let mut applied = client.applied();
    let mut list: Option<BTreeSet<WorkerId>> = None;
    let mut cleaned = None;
    loop {
        applied.borrow_and_update();
        if !client.read(|state| is_current(list.as_ref(), state.access())) {
            list = client.read(|state| admitted(state.access()));
            mesh.set_admitted(list.clone());
            cleaned = None;
        }
        let leadership = *client.leadership().borrow();
        if cleaned != Some(leadership) && remove_outsiders(&client, leadership).await {
            cleaned = Some(leadership);
        }
        tokio::time::sleep(INTERVAL).await;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// The workers on the list. `None`: the cluster is open.
fn admitted(access: &Access) -> Option<BTreeSet<WorkerId>> {
    access.is_closed().then(|| access.admitted().copied().collect())
}

/// Whether `list` is what [`admitted`] would return. Copies nothing.
fn is_current(list: Option<&BTreeSet<WorkerId>>, access: &Access) -> bool {
    match list {
        Some(list) => access.is_closed() && access.admitted().eq(list),
        None => !access.is_closed(),
    }
}

/// Removes registered workers that are not admitted, if this node leads. False if that must be repeated.
async fn remove_outsiders(client: &consensus::Handle, leadership: Leadership) -> bool {
    let Leadership::Leading { term } = leadership else { return true };
    let commands = client.read(removals);
    commands.is_empty() || client.submit_as_leader(term, commands, COMMIT_LIMIT).await.is_ok()
}

/// The commands that remove workers without admission. Banned workers stay registered, so these only give up their
/// jobs.
fn removals(state: &State) -> Vec<Command> {
    let outsiders = state.workers().filter(|worker| !state.access().admits(worker.id));
    let holds_place = |worker: &WorkerId| state.jobs_of(*worker).is_some();
    let removed = outsiders.filter(|worker| !is_banned(worker, state.now()) || holds_place(&worker.id));
    removed.flat_map(|worker| state.removal_commands(worker.id)).collect()
}

#[cfg(test)]
mod tests {
    use ciro_domain::apply::Position;
    use ciro_domain::command::LogEntry;
    use ciro_domain::testing::fixtures;
    use ciro_domain::{JobId, PeerId, Price};

    use super::*;
    use crate::refuse_unregistered;

    const WORKER: WorkerId = PeerId([2; 32]);
    const OTHER: WorkerId = PeerId([3; 32]);

    fn apply(state: &mut State, commands: Vec<Command>) {
        let position = Position { index: state.applied() + 1, term: 1 };
        let replies = state.apply(position, &LogEntry { at: state.now().after_ms(1_000), commands });
        assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    }

    /// A closed cluster with a worker that runs a job.
    fn closed() -> State {
        let job = JobId([1; 16]);
        let award =
            Command::Assign { job, attempt: 1, worker: WORKER, price: Price(1), lease_ms: 9_000, evidence: None };
        let close = Command::Access(AccessCommand::CloseAdmission);
        fixtures::state(WORKER, 2, [job], vec![award, close])
    }

    #[test]
    fn the_mesh_is_told_of_each_change_and_of_nothing_else() {
        let mut state = closed();
        assert!(is_current(None, State::default().access()) && !is_current(None, state.access()));
        let list = admitted(state.access());
        assert_eq!(list, Some([WORKER].into()));
        assert!(is_current(list.as_ref(), state.access()));
        apply(&mut state, vec![Command::Access(AccessCommand::AdmitWorker { worker: OTHER })]);
        assert!(!is_current(list.as_ref(), state.access()));
        apply(&mut state, vec![Command::Access(AccessCommand::OpenAdmission)]);
        assert_eq!(admitted(state.access()), None);
        assert!(!is_current(list.as_ref(), state.access()));
    }

    #[test]
    fn the_jobs_of_a_dismissed_worker_go_to_others() {
        let mut state = closed();
        assert_eq!((removals(&state), refuse_unregistered(&state, WORKER, 1)), (vec![], None));
        apply(&mut state, vec![Command::Access(AccessCommand::DismissWorker { worker: WORKER })]);
        assert!(refuse_unregistered(&state, WORKER, 1).is_some(), "its results no longer count");
        let commands = removals(&state);
        assert_eq!(commands.len(), 2);
        apply(&mut state, commands);
        assert!(state.worker(WORKER).is_none() && state.job(JobId([1; 16])).is_some_and(|job| job.needs_attempt()));
        assert_eq!(removals(&state), vec![]);
    }

    #[test]
    fn an_invitation_has_32_bytes() {
        assert_eq!(parse_invitation(&[7; 32]), Some(WorkerInvitation([7; 32])));
        assert_eq!([&[7; 31][..], &[7; 33], &[]].map(parse_invitation), [None; 3]);
    }
}
