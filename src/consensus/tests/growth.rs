//! Changes of the membership while the cluster runs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ciro_domain::membership::{CurrentRole, MembershipCommand, MembershipError, Secret, Token};
use ciro_domain::{Command, NodeId, PeerId};
use ciro_mesh::Lane;

use crate::membership::controller::{CLOSE, is_ready};
use crate::messages::{Hello, JoinRequest, SnapshotEnd};
use crate::testing::cluster::{Cluster, LIMIT, has, options, steady, submission, wait_until};
use crate::{Change, Error, Joining, Leadership, Options};

const HOUR: Duration = Duration::from_secs(3_600);

async fn token(cluster: &Cluster, on: NodeId, voter: bool) -> Token {
    cluster.client(on).invite(voter, HOUR, LIMIT).await.unwrap().unwrap().token
}

fn joining(peers: &[NodeId], secret: Option<Secret>) -> Joining {
    Joining { peers: peers.to_vec(), secret }
}

fn set_raft_members(cluster: &Cluster, on: NodeId, node: NodeId) -> Option<CurrentRole> {
    cluster.client(on).read(|state| state.members().known(node).and_then(|known| known.current_role))
}

async fn change(cluster: &Cluster, on: NodeId, change: Change) -> Result<bool, MembershipError> {
    cluster.client(on).change_members(change, false, LIMIT).await.unwrap().map(|changed| changed.settled)
}

/// Removes a node, although fewer of the others may fail then.
async fn remove(cluster: &Cluster, on: NodeId, node: NodeId) {
    let changed = cluster.client(on).change_members(Change::Remove { node }, true, LIMIT).await.unwrap().unwrap();
    assert!(changed.settled, "{changed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invitation_admits_one_node_as_a_voter() {
    let mut cluster = Cluster::new(3).await;
    let founders = cluster.ids.clone();
    let (leader, _) = cluster.leader().await;
    let follower = cluster.follower().await;
    for n in 0..50 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    let token = token(&cluster, follower, true).await;
    assert_eq!(token.to_string().parse(), Ok(token.clone()));
    let (newcomer, other) = (PeerId([4; 32]), PeerId([5; 32]));
    cluster.start_joining(newcomer, joining(&[follower], Some(token.secret))).await.unwrap();
    wait_until("the node votes", || set_raft_members(&cluster, newcomer, newcomer) == Some(CurrentRole::Voter)).await;
    cluster.converge().await;
    assert!(cluster.client(newcomer).read(|state| (0..50).all(|n| has(state, n))));

    // A restart with the same command line is harmless, before and after the invitation is used up.
    cluster.kill(newcomer).await;
    cluster.start_joining(newcomer, joining(&founders, Some(token.secret))).await.unwrap();
    cluster.client(newcomer).submit(submission(100), LIMIT).await.unwrap().1.unwrap();

    for secret in [token.secret, Secret([9; 32])] {
        cluster.start_joining(other, joining(&[follower], Some(secret))).await.unwrap();
        let failed = tokio::time::timeout(LIMIT, cluster.raft(other).failed()).await.unwrap();
        assert!(matches!(&failed, Error::Setup(why) if why.contains("cluster invite")), "{failed}");
        cluster.kill(other).await;
    }
    assert!(cluster.hub.penalties(other) >= 2, "wrong tokens count against the sender");
    assert_eq!(set_raft_members(&cluster, leader, other), None);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_gets_a_snapshot_before_it_becomes_a_voter() {
    let mut cluster = Cluster::with(1, Options { snapshot_every: 20, keep_entries: 0, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    let client = cluster.client(leader);
    for n in 0..50 {
        client.submit(submission(n), LIMIT).await.unwrap().1.unwrap();
    }
    wait_until("the log has lost its beginning", || client.status().purged > 0).await;
    let (newcomer, token) = (PeerId([2; 32]), token(&cluster, leader, true).await);
    cluster.start_joining(newcomer, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node votes", || set_raft_members(&cluster, newcomer, newcomer) == Some(CurrentRole::Voter)).await;
    assert!(cluster.hub.carried::<SnapshotEnd>() > 0, "the voter got no snapshot");
    assert!(cluster.client(newcomer).read(|state| (0..50).all(|n| has(state, n))));

    // A learner that lacks more is not promoted yet, because commits would wait for it as a voter.
    wait_until("the learner lacks few enough entries to be promoted", || {
        let mut seen = client.context.metrics();
        let matched = seen.replication.as_ref().unwrap()[&newcomer].unwrap().index;
        let mut ready = |lacks: u64| {
            seen.last_log_index = Some(matched + lacks);
            is_ready(&client.context, &seen, newcomer)
        };
        ready(CLOSE) && !ready(CLOSE + 1)
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invitations_expire_and_can_be_revoked() {
    let mut cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let client = cluster.client(leader);
    let short = client.invite(true, Duration::from_millis(1), LIMIT).await.unwrap().unwrap();
    let revoked = client.invite(true, HOUR, LIMIT).await.unwrap().unwrap();
    client.revoke(revoked.id, LIMIT).await.unwrap().unwrap();
    assert_eq!(client.revoke(revoked.id, LIMIT).await.unwrap(), Err(MembershipError::UnknownInvitation));
    tokio::time::sleep(Duration::from_millis(20)).await;
    client.submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    for (n, secret) in [(2, short.token.secret), (3, revoked.token.secret)] {
        let id = PeerId([n; 32]);
        cluster.start_joining(id, joining(&[leader], Some(secret))).await.unwrap();
        let failed = tokio::time::timeout(LIMIT, cluster.raft(id).failed()).await.unwrap();
        assert!(matches!(failed, Error::Setup(_)), "{failed}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learners_are_promoted_demoted_and_removed_only_on_request() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    let follower = cluster.follower().await;
    let learner = PeerId([4; 32]);
    let token = token(&cluster, leader, false).await;
    cluster.start_joining(learner, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node follows the leader", || cluster.client(learner).status().ready).await;
    assert_eq!(set_raft_members(&cluster, leader, learner), Some(CurrentRole::Learner));
    for (voter, wanted) in [(true, CurrentRole::Voter), (false, CurrentRole::Learner)] {
        assert_eq!(change(&cluster, follower, Change::SetVoter { node: learner, voter }).await, Ok(true));
        assert_eq!(set_raft_members(&cluster, leader, learner), Some(wanted));
    }
    assert_eq!(change(&cluster, follower, Change::Remove { node: learner }).await, Ok(true));
    assert_eq!(
        change(&cluster, follower, Change::Remove { node: learner }).await,
        Ok(true),
        "a repeated removal must succeed"
    );
    wait_until("the node notices its removal", || cluster.client(learner).status().removed).await;
    let never = Change::Remove { node: PeerId([99; 32]) };
    assert_eq!(change(&cluster, follower, never).await, Err(MembershipError::NotAMember(PeerId([99; 32]))));
    cluster.shutdown().await;
}

/// Members count each request of a removed node as an offence, and block the node if there are many.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_was_removed_while_it_was_down_learns_it_and_becomes_quiet() {
    let mut cluster = Cluster::with(3, options()).await;
    let follower = cluster.follower().await;
    cluster.kill(follower).await;
    remove(&cluster, cluster.leader().await.0, follower).await;
    cluster.start(follower).await.unwrap();
    wait_until("the node notices its removal", || cluster.client(follower).status().removed).await;
    let (before, begun) = (cluster.hub.carried::<Hello>(), ciro_base::clock::instant());
    tokio::time::sleep(Duration::from_secs(3)).await;
    // The pause is the period of counting. Each of the two members gets one hello a second,
    // and one with each rare candidacy.
    let (hellos, secs) = (cluster.hub.carried::<Hello>() - before, begun.elapsed().as_secs());
    assert!(hellos <= 2 * (secs + secs / 10 + 4), "{hellos} hellos in {secs} s");
    cluster.shutdown().await;
}

/// Another member may have said so while the node started. The first message of the leader after a start may be a
/// delayed one, and a removed node can not ask other members to confirm it.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_believes_to_be_removed_recovers_when_it_hears_the_leader() {
    let mut cluster = Cluster::new(3).await;
    let follower = cluster.follower().await;
    cluster.kill(follower).await;
    cluster.start(follower).await.unwrap();
    let client = cluster.client(follower);
    client.context.removed.store(true, Ordering::Release);
    wait_until("the node is a member again", || !client.status().removed && client.status().ready).await;
    client.submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_removes_itself_and_the_call_is_answered() {
    // Timers that are long enough for a stall of the machine, because a change of leader would look like a failure.
    let (election_min, election_max) = (Duration::from_millis(1_600), Duration::from_secs(3));
    let cluster = Cluster::with(3, Options { election_min, election_max, ..options() }).await;
    let (leader, term) = cluster.leader().await;
    remove(&cluster, leader, leader).await;
    wait_until("the node notices its removal", || cluster.client(leader).status().removed).await;
    let others: Vec<NodeId> = cluster.running().into_iter().filter(|id| *id != leader).collect();
    let client = cluster.client(others[0]);
    client.submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    let before = client.status().term;
    assert!(before > term);
    tokio::time::sleep(election_max * 2).await;
    assert_eq!(client.status().term, before, "the removed leader caused an election");
    assert_eq!(*cluster.client(leader).leadership().borrow(), Leadership::Following);

    // Remove one of the last two voters, then try to remove the last one.
    let (next, _) = leader_of(&cluster, &others).await;
    let rest = *others.iter().find(|id| **id != next).unwrap();
    assert_eq!(change(&cluster, next, Change::Remove { node: rest }).await, Ok(true));
    assert_eq!(change(&cluster, next, Change::Remove { node: next }).await, Err(MembershipError::LastVoter(next)));
    cluster.client(next).submit(submission(2), LIMIT).await.unwrap().1.unwrap();
    cluster.shutdown().await;
}

async fn leader_of(cluster: &Cluster, among: &[NodeId]) -> (NodeId, u64) {
    let find = || {
        among.iter().find_map(|id| match *cluster.client(*id).leadership().borrow() {
            Leadership::Leading { term } => Some((*id, term)),
            Leadership::Following => None,
        })
    };
    let mut found = None;
    wait_until("a leader among the rest", || {
        found = find();
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_changes_are_refused_and_risky_ones_need_force() {
    let mut cluster = Cluster::new(5).await;
    let (leader, _) = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != leader).collect();
    cluster.kill(others[0]).await;
    let client = cluster.client(leader);
    let demote = |node, force| client.change_members(Change::SetVoter { node, voter: false }, force, LIMIT);
    wait_until("the silent voter is noticed", || {
        let members = client.status().members;
        members.iter().any(|member| member.id == others[0] && member.silence > Some(Duration::from_secs(3)))
    })
    .await;
    let denied = demote(others[1], false).await.unwrap().unwrap_err();
    assert_eq!(denied.code(), "needs_force", "{denied}");
    assert!(demote(others[1], true).await.unwrap().unwrap().settled);
    assert_eq!(set_raft_members(&cluster, leader, others[1]), Some(CurrentRole::Learner));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_reduces_fault_tolerance_needs_force() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != leader).collect();
    for unwise in [Change::Remove { node: others[0] }, Change::SetVoter { node: leader, voter: false }] {
        let denied = change(&cluster, leader, unwise).await.unwrap_err();
        assert_eq!(denied.code(), "needs_force", "{denied}");
        assert!(denied.to_string().contains("3 voters tolerate the failure of 1, 2 only of 0"), "{denied}");
    }
    assert_eq!(cluster.client(leader).read(|state| state.members().voters().len()), 3, "a refused change was made");

    // To replace a voter, the new one is added first: four voters for a while, and no `force`.
    let (newcomer, token) = (PeerId([4; 32]), token(&cluster, leader, false).await);
    cluster.start_joining(newcomer, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node follows the leader", || cluster.client(newcomer).status().ready).await;
    let promote = Change::SetVoter { node: newcomer, voter: true };
    let four = cluster.client(leader).change_members(promote, false, LIMIT).await.unwrap().unwrap();
    assert!(four.settled && four.warnings[0].contains("no more failures than 3"), "{four:?}");
    assert_eq!(change(&cluster, leader, Change::Remove { node: others[0] }).await, Ok(true));

    // Removing a node whose process has ended costs nothing.
    cluster.kill(others[1]).await;
    assert_eq!(change(&cluster, leader, Change::Remove { node: others[1] }).await, Ok(true));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_would_lose_the_majority_is_refused() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != leader).collect();
    cluster.kill(others[0]).await;
    let client = cluster.client(leader);
    // Only the leader reports it, and that may be the other node by then.
    let reported =
        |id: &NodeId| cluster.client(*id).status().members.iter().any(|member| member.id == others[0] && member.dead);
    wait_until("a dead voter is reported", || cluster.running().iter().any(reported)).await;
    let denied = client.change_members(Change::Remove { node: others[1] }, true, LIMIT).await.unwrap().unwrap_err();
    assert!(matches!(denied, MembershipError::QuorumLost { live: 1, voters: 2, needed: 2, .. }), "{denied}");
    assert_eq!(
        change(&cluster, leader, Change::Remove { node: others[0] }).await,
        Ok(true),
        "the dead voter can be removed"
    );
    let changed = client.change_members(Change::Remove { node: others[1] }, false, LIMIT).await.unwrap().unwrap();
    assert!(changed.settled && changed.warnings[0].contains("one voter"), "{changed:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_does_not_count_a_dead_voter() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let others: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != leader).collect();
    cluster.kill(others[0]).await;
    cluster.client(leader).transfer_leadership(Some(others[1]), LIMIT).await.unwrap();
    let remove = Change::Remove { node: leader };
    let denied = cluster.client(others[1]).change_members(remove, true, LIMIT).await.unwrap().unwrap_err();
    assert!(matches!(denied, MembershipError::QuorumLost { live: 1, voters: 2, needed: 2, .. }), "{denied}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_follows_a_leader_that_joined_meanwhile() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    let away = cluster.follower().await;
    cluster.kill(away).await;
    let (newcomer, token) = (PeerId([4; 32]), token(&cluster, leader, true).await);
    cluster.start_joining(newcomer, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node votes", || set_raft_members(&cluster, leader, newcomer) == Some(CurrentRole::Voter)).await;
    cluster.client(leader).transfer_leadership(Some(newcomer), LIMIT).await.unwrap();
    cluster.client(newcomer).submit(submission(1), LIMIT).await.unwrap().1.unwrap();

    cluster.start(away).await.unwrap();
    wait_until("the node follows the leader", || cluster.client(away).status().ready).await;
    assert_eq!(set_raft_members(&cluster, away, newcomer), Some(CurrentRole::Voter));
    // The new voter counts: without it, there would be no majority of the four.
    let third = cluster.ids.iter().copied().find(|id| ![leader, away].contains(id)).unwrap();
    cluster.kill(third).await;
    cluster.client(newcomer).submit(submission(2), LIMIT).await.unwrap().1.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_and_wiped_node_is_refused_with_advice() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let wiped = cluster.follower().await;
    let directory_recorded =
        || cluster.client(leader).read(|state| state.members().known(wiped).is_some_and(|it| it.incarnation.is_some()));
    wait_until("its data directory is recorded", directory_recorded).await;
    remove(&cluster, leader, wiped).await;
    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    let token = token(&cluster, leader, true).await;
    cluster.start_joining(wiped, joining(&[leader], Some(token.secret))).await.unwrap();
    let failed = tokio::time::timeout(LIMIT, cluster.raft(wiped).failed()).await.unwrap();
    assert!(matches!(&failed, Error::LostData(why) if why.contains("cluster invite")), "{failed}");
    assert_eq!(set_raft_members(&cluster, leader, wiped), None);

    // With a new identity, the same token is valid.
    let fresh = PeerId([8; 32]);
    cluster.start_joining(fresh, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node votes", || set_raft_members(&cluster, fresh, fresh) == Some(CurrentRole::Voter)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_waits_without_an_invitation_until_it_is_added() {
    let mut cluster = Cluster::new(1).await;
    let (leader, _) = cluster.leader().await;
    let waiting = PeerId([2; 32]);
    cluster.start_joining(waiting, joining(&[leader], None)).await.unwrap();
    wait_until("the node has sent join requests", || cluster.hub.carried::<JoinRequest>() > 1).await;
    assert_eq!(set_raft_members(&cluster, leader, waiting), None);
    let address = format!("/memory/2/p2p/{waiting}");
    change(&cluster, leader, Change::Add { node: waiting, address, voter: true }).await.unwrap();
    wait_until("the node votes", || set_raft_members(&cluster, waiting, waiting) == Some(CurrentRole::Voter)).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_survives_a_lost_answer_and_a_new_leader() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    let token = token(&cluster, leader, true).await;
    cluster.hub.lose_answers(Lane::Join);
    let newcomer = PeerId([4; 32]);
    cluster.start_joining(newcomer, joining(&cluster.ids.clone(), Some(token.secret))).await.unwrap();
    wait_until("the node is admitted without having the answer", || {
        cluster.client(leader).read(|state| state.members().known(newcomer).is_some())
    })
    .await;
    cluster.kill(leader).await;
    cluster.hub.heal();
    wait_until("the node votes", || set_raft_members(&cluster, newcomer, newcomer) == Some(CurrentRole::Voter)).await;
    cluster.client(newcomer).submit(submission(7), LIMIT).await.unwrap().1.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_autopilot_replaces_a_dead_voter_by_a_learner() {
    let options = Options { autopilot: Some(Duration::from_millis(1)), ..options() };
    let mut cluster = Cluster::with(3, options).await;
    let (leader, _) = cluster.leader().await;
    let token = token(&cluster, leader, false).await;
    let learner = PeerId([4; 32]);
    cluster.start_joining(learner, joining(&[leader], Some(token.secret))).await.unwrap();
    wait_until("the node follows the leader", || {
        set_raft_members(&cluster, learner, learner) == Some(CurrentRole::Learner)
    })
    .await;
    let dead = cluster.follower().await;
    cluster.kill(dead).await;
    wait_until("the learner votes", || set_raft_members(&cluster, learner, learner) == Some(CurrentRole::Voter)).await;
    wait_until("the dead voter is a learner", || {
        set_raft_members(&cluster, learner, dead) == Some(CurrentRole::Learner)
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_addresses_of_members_are_recorded() {
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let moved = cluster.follower().await;
    let elsewhere = MembershipCommand::Moved { node: moved, address: format!("/memory/77/p2p/{moved}") };
    cluster.client(leader).submit(Command::Member(elsewhere), LIMIT).await.unwrap().1.unwrap();
    let right = format!("/memory/{}/p2p/{moved}", moved.0[0]);
    wait_until("the new address is recorded", || {
        cluster.client(leader).status().members.iter().any(|member| member.id == moved && member.address == right)
    })
    .await;
    cluster.shutdown().await;
}
