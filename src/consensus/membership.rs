//! Changes of the membership: operators' requests, checks and warnings.
//!
//! A request goes through the log, and [`controller`] carries it out. Before that the leader, which knows the voters
//! that are alive, checks the result. A change that would cost the quorum is refused, even with `force`. An unwise
//! change needs `force`, above all one after which fewer voters may fail. Growing never needs it, even through an
//! even number of voters. Repeating a request that is fulfilled already gives the same answer, so a client that lost
//! an answer may repeat it.

pub(super) mod change;
pub(super) mod controller;
pub(super) mod formation;
pub(super) mod formation_rules;
pub(super) mod initial_members;
pub(super) mod join;
pub(super) mod join_request;

use std::collections::BTreeSet;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::telemetry::request;
use ciro_domain::command::{Command, Rejection};
use ciro_domain::membership::{
    CurrentRole, Members, MembershipCommand, MembershipError, Secret, Token, tolerated_failures,
};
use ciro_domain::{Digest, NodeId, Timestamp};
use ciro_mesh::Lane;
use tokio::time::{sleep, timeout};

use self::change::{Change, Changed};
use super::Error;
use super::context::{NodeContext, Route};
use super::handle::Handle;
use super::leadership::transfer;
use super::messages::{ChangeMembers, RemoteError};
use super::trackers::hand_over::Reason;
use super::transport::{Failure, jitter};

/// A voter that was silent for longer does not count as alive when a change is checked and carried out.
pub(super) const ALIVE: Duration = Duration::from_secs(2);

/// How long to wait for a node that must contact the cluster itself.
const COMING: Duration = Duration::from_millis(500);

/// A new invitation. The token is stored nowhere else.
#[derive(Clone, Debug)]
pub struct Invited {
    pub id: Digest,
    pub token: Token,
    pub voter: bool,
    pub expires_at: Timestamp,
    pub warnings: Vec<String>,
}

impl Handle {
    /// Makes an invitation that admits one node within `ttl`.
    ///
    /// # Errors
    ///
    /// As [`Handle::submit`]; the inner error is the reason for which the cluster refused.
    pub async fn invite(
        &self,
        voter: bool,
        ttl: Duration,
        limit: Duration,
    ) -> Result<Result<Invited, MembershipError>, Error> {
        let secret = Secret(rand::random());
        let id = secret.id();
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let (_, reply) = self.submit(Command::Member(MembershipCommand::Invite { id, voter, ttl_ms }), limit).await?;
        if let Err(refusal) = reply {
            return denied(refusal).map(Err);
        }
        let invited = self.read(|state| {
            let members = state.members();
            let expires_at = members.invitation(&id).map(|invitation| invitation.expires_at)?;
            let warnings = if voter { sizes(members.voters().len() + 1) } else { vec![] };
            let addresses = members.raft_members().map(|(_, known)| known.address.to_string());
            Some(Invited { id, token: Token::new(secret, addresses), voter, expires_at, warnings })
        });
        Ok(invited.ok_or(MembershipError::UnknownInvitation))
    }

    /// Revokes an invitation.
    ///
    /// # Errors
    ///
    /// As [`Handle::invite`].
    pub async fn revoke(&self, id: Digest, limit: Duration) -> Result<Result<(), MembershipError>, Error> {
        match self.submit(Command::Member(MembershipCommand::Revoke { id }), limit).await? {
            (_, Ok(_)) => Ok(Ok(())),
            (_, Err(refusal)) => denied(refusal).map(Err),
        }
    }

    /// Changes one member, from any node, and waits up to `limit` until the change is complete.
    ///
    /// # Errors
    ///
    /// [`Error::Unknown`] if the answer was lost, else as [`Handle::submit`]; the inner error is the reason for which
    /// the leader refused.
    pub async fn change_members(
        &self,
        change: Change,
        force: bool,
        limit: Duration,
    ) -> Result<Result<Changed, MembershipError>, Error> {
        let deadline = clock::instant() + limit;
        let mut sent = false;
        loop {
            let asked = match self.context.route_by(deadline).await {
                Ok((Route::Here { .. }, left)) => decide(self, &change, force, left).await,
                Ok((Route::There(leader), left)) => self.ask(leader, &change, force, left).await,
                Ok((Route::Nowhere, _)) => continue,
                Err(_) if sent => Err(Error::Unknown("the answer of the leader was lost".into())),
                Err(error) => return Err(error),
            };
            match asked {
                Err(Error::NoLeader) => {}
                // A repeated request has no further effect.
                Err(Error::Unknown(_)) if clock::instant() < deadline => sent = true,
                decided => return decided,
            }
            sleep(jitter()).await;
        }
    }

    async fn ask(
        &self,
        leader: NodeId,
        change: &Change,
        force: bool,
        left: Duration,
    ) -> Result<Result<Changed, MembershipError>, Error> {
        let limit_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX) / 10 * 8;
        let request_id = request::current().map(|id| id.to_string());
        let frame = ChangeMembers { change: change.clone(), force, limit_ms, request_id };
        match self.context.link.send(leader, Lane::Forward, &frame, left).await {
            Ok(decided) => decided.map_err(RemoteError::into),
            Err(Failure::NotSent(_)) => Err(Error::NoLeader),
            Err(Failure::Timeout) => Err(Error::Unknown(format!("no answer from the leader {leader} in time"))),
            Err(Failure::Lost(why)) => Err(Error::Unknown(why)),
        }
    }
}

/// Extracts the membership's refusal; these commands get no other.
fn denied(refusal: Rejection) -> Result<MembershipError, Error> {
    match refusal {
        Rejection::Member(denied) => Ok(denied),
        other => Err(Error::Setup(other.to_string())),
    }
}

/// On the leader: checks a change, commits it, and waits until it is complete.
pub(super) async fn decide(
    client: &Handle,
    change: &Change,
    force: bool,
    limit: Duration,
) -> Result<Result<Changed, MembershipError>, Error> {
    let context = &client.context;
    let deadline = clock::instant() + limit;
    let super::Leadership::Leading { term } = *context.leadership.borrow() else { return Err(Error::NoLeader) };
    let act = change.act();
    // A node that is to become a voter may just have joined: it is refused only after it was silent for [`ALIVE`].
    let patience = if change.promotes() { ALIVE } else { COMING };
    hear_all(context, change, deadline.min(clock::instant() + patience)).await;
    if matches!(change, Change::Remove { .. }) {
        count_copies(context, deadline.saturating_duration_since(clock::instant()) / 2).await;
    }
    // Removing a voter whose process has ended costs nothing, even if it was heard a moment ago.
    let gone = change.removes_vote() && context.transport.is_gone(change.node()).await;
    let weighed = client.read(|state| {
        let news = state.members().check(&act, state.now())?;
        if !news {
            return Ok(vec![]);
        }
        let mut warnings = weigh(context, state.members(), change, gone, force)?;
        warnings.extend(weigh_files(context, change, force)?);
        Ok(warnings)
    });
    let warnings = match weighed {
        Ok(warnings) => warnings,
        Err(denied) => return Ok(Err(denied)),
    };
    let node = change.node();
    if change.removes_vote() && node == context.node && client.read(|state| state.members().voters().contains(&node)) {
        // A leader that is no member can not answer, so another voter must lead first; the client asks that one
        // again.
        transfer::hand_over(context, None, Reason::Asked, limit / 2).await.map_err(|_| Error::NoLeader)?;
        return Err(Error::NoLeader);
    }
    let committed = client.submit_as_leader(term, vec![Command::Member(act)], limit).await?;
    if let Some(Err(refusal)) = committed.replies.into_iter().next() {
        return denied(refusal).map(Err);
    }
    let coming = matches!(change, Change::Add { .. });
    let until = if coming { deadline.min(clock::instant() + COMING) } else { deadline };
    let settled = wait_until_done(client, node, term, until).await?;
    Ok(Ok(Changed { settled, warnings }))
}

/// Waits for a count of the stored files' copies that begins now. After `limit`, the last count stands.
async fn count_copies(context: &NodeContext, limit: Duration) {
    let (wanted, asked) = (&context.file_copies.count_wanted_since, clock::instant());
    if !context.applied.read(|state| state.files().are_any_on_members()) {
        *context.file_copies.scarce.lock() = crate::ScarceFiles::default();
        return;
    }
    *wanted.lock() = Some(asked);
    while wanted.lock().is_some() && asked.elapsed() < limit {
        sleep(jitter()).await;
    }
}

/// The warning for a removal while files have few copies. A member that does not answer may have the last ones, and
/// the controller cannot wait until they are copied, so its removal then needs `force`.
fn weigh_files(context: &NodeContext, change: &Change, force: bool) -> Result<Option<String>, MembershipError> {
    let Change::Remove { node } = *change else { return Ok(None) };
    let crate::ScarceFiles { below_majority, without_copy } = *context.file_copies.scarce.lock();
    if without_copy > 0 && !force && !context.has_answered(&context.metrics(), node, ALIVE) {
        return Err(MembershipError::Risky(format!(
            "{without_copy} stored files are on no member that answers, and {node} may have their last copies. Start \
             it again if you can"
        )));
    }
    let warning = format!(
        "{below_majority} stored files have fewer copies than a majority of the voters: stop no other node before \
         `files` in /health is healthy on the leader"
    );
    Ok((below_majority > 0).then_some(warning))
}

/// Waits until every voter, and the learner to be promoted, has answered this leader or had the time to do so.
async fn hear_all(context: &NodeContext, change: &Change, deadline: std::time::Instant) {
    loop {
        let metrics = context.metrics();
        let membership = metrics.membership_config.membership();
        let promoted =
            membership.non_write_voter_ids().filter(|learner| change.promotes() && *learner == change.node());
        let mut asked = membership.voter_ids().chain(promoted);
        if asked.all(|member| context.has_answered(&metrics, member, ALIVE)) || clock::instant() >= deadline {
            return;
        }
        sleep(jitter()).await;
    }
}

/// Waits until the membership of `node` is as requested.
async fn wait_until_done(
    client: &Handle,
    node: NodeId,
    term: u64,
    deadline: std::time::Instant,
) -> Result<bool, Error> {
    let mut applied = client.applied();
    loop {
        if client.read(|state| state.members().is_stable(node)) {
            return Ok(true);
        }
        let left = deadline.saturating_duration_since(clock::instant());
        if left.is_zero() {
            return Ok(false);
        }
        if client.context.route() != (Route::Here { term }) {
            return Err(Error::NoLeader);
        }
        let _ = timeout(left.min(COMING), applied.changed()).await;
    }
}

/// Returns the reasons against a change: as an error if they forbid it, else as warnings.
fn weigh(
    context: &NodeContext,
    members: &Members,
    change: &Change,
    gone: bool,
    force: bool,
) -> Result<Vec<String>, MembershipError> {
    let node = change.node();
    let mut voters = members.voters();
    // Uses the same criterion as the controller, which would not carry out the change otherwise.
    let metrics = context.metrics();
    let alive = |voter: &NodeId| context.has_answered(&metrics, *voter, ALIVE);
    // A node that is a voter already may stay one, whether it answers or not.
    if change.promotes()
        && members.known(node).is_some_and(|known| known.current_role == Some(CurrentRole::Learner))
        && !alive(&node)
    {
        return Err(MembershipError::Unreachable(node));
    }
    if change.promotes() {
        voters.insert(node);
        return Ok(sizes(voters.len()));
    }
    if !change.removes_vote() || !voters.remove(&node) {
        return Ok(vec![]);
    }
    let live = voters.iter().filter(|voter| alive(voter)).count();
    let needed = voters.len() / 2 + 1;
    if live < needed {
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let (live, voters, needed) = (count(live), count(voters.len()), count(needed));
        return Err(MembershipError::QuorumLost { node, live, voters, needed });
    }
    if force || gone || !alive(&node) {
        return Ok(sizes(voters.len()));
    }
    let dead: BTreeSet<&NodeId> = voters.iter().filter(|voter| !alive(voter)).collect();
    if let Some(first) = dead.first() {
        return Err(MembershipError::Risky(format!(
            "{node} is alive, but {} of the other voters are dead, such as {first}. Remove the dead ones first; \
             otherwise the cluster tolerates only {} more failures",
            dead.len(),
            live - needed
        )));
    }
    let (now, then) = (voters.len() + 1, voters.len());
    if tolerated_failures(then) < tolerated_failures(now) {
        return Err(MembershipError::Risky(format!(
            "{now} voters tolerate the failure of {}, {then} only of {}. To replace {node}, add the new node first",
            tolerated_failures(now),
            tolerated_failures(then)
        )));
    }
    Ok(sizes(then))
}

/// Warnings for a cluster of this many voters.
fn sizes(voters: usize) -> Vec<String> {
    match voters {
        1 => vec!["a cluster with one voter stops when that voter fails".to_owned()],
        voters => even_voters(voters).into_iter().collect(),
    }
}

/// The warning for an even number of voters.
pub fn even_voters(voters: usize) -> Option<String> {
    match voters {
        2 => Some("a cluster with two voters stops when one of them fails".to_owned()),
        even if even > 2 && even % 2 == 0 => {
            Some(format!("{even} voters tolerate no more failures than {}: use an odd number", even - 1))
        }
        _ => None,
    }
}
