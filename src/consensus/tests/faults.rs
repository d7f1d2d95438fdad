//! Behaviour when nodes die, hang or are partitioned.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ciro_base::clock;
use ciro_domain::NodeId;
use ciro_mesh::Lane;

use crate::messages::Submit;
use crate::testing::cluster::{Cluster, LIMIT, has, options, submission, submission_of, wait_until};
use crate::{Error, Leadership, Options};

/// Submits a job until it is acknowledged; retries only after refusals that had no effect.
async fn submit_surely(cluster: &Cluster, id: NodeId, n: u64) {
    let begun = clock::instant();
    loop {
        match cluster.client(id).submit(submission(n), LIMIT).await {
            Ok((_, reply)) => {
                reply.unwrap();
                return;
            }
            Err(Error::Unknown(why)) => println!("{n}: unknown ({why}), sent again under the same id"),
            Err(error) => println!("{n}: {error}, sent again"),
        }
        assert!(begun.elapsed() < LIMIT, "no write succeeded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_leader_loses_no_acknowledged_write() {
    let mut cluster = Cluster::with(3, options()).await;
    let mut written = 0;
    for round in 0..2 {
        let (leader, term) = cluster.leader().await;
        for id in cluster.running() {
            submit_surely(&cluster, id, written).await;
            written += 1;
        }
        cluster.kill(leader).await;
        let begun = clock::instant();
        let survivor = cluster.running()[0];
        submit_surely(&cluster, survivor, written).await;
        written += 1;
        println!("round {round}: first write {} ms after the kill", begun.elapsed().as_millis());
        assert!(cluster.leader().await.1 > term);

        cluster.start(leader).await.unwrap();
        cluster.converge().await;
        for id in cluster.running() {
            assert!(cluster.client(id).read(|state| (0..written).all(|n| has(state, n))), "{id} lost a write");
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_begins_before_the_lease_of_an_ended_leader_expires() {
    let (election_min, election_max) = (Duration::from_millis(17_900), Duration::from_secs(18));
    let mut cluster = Cluster::with(3, Options { election_min, election_max, ..options() }).await;
    let (leader, term) = cluster.leader().await;
    let begun = clock::instant();
    cluster.kill(leader).await;
    // On a busy machine both voters may stand and split the vote. Then the next election is Raft's own.
    let stood = |id: NodeId| cluster.client(id).context.metrics().current_term > term;
    wait_until("a node is a candidate", || cluster.running().into_iter().any(stood)).await;
    assert!(begun.elapsed() < cluster.options.lease(), "the election did not begin early");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_refuses_writes_and_recovers() {
    let cluster = Cluster::with(3, options()).await;
    let (leader, term) = cluster.leader().await;
    cluster.client(leader).submit(submission(0), LIMIT).await.unwrap().1.unwrap();
    cluster.hub.isolate([leader]);

    let short = Duration::from_secs(3);
    let first = cluster.client(leader).submit(submission(1), short).await.unwrap_err();
    assert!(matches!(first, Error::Unknown(_) | Error::NoLeader), "{first}");
    wait_until("the isolated leader steps down", || {
        *cluster.client(leader).leadership().borrow() == Leadership::Following
    })
    .await;
    let later = cluster.client(leader).submit(submission(2), short).await.unwrap_err();
    assert!(matches!(later, Error::NoLeader), "{later}");
    let read = cluster.client(leader).wait_linearizable(short).await.unwrap_err();
    assert!(matches!(read, Error::NoLeader | Error::Timeout), "{read}");
    let status = cluster.client(leader).status();
    assert!(!status.ready && status.staleness_ms.is_some_and(|ms| ms >= 1_000), "{status:?}");

    let others = cluster.ids.iter().copied().filter(|id| *id != leader);
    let majority = others.clone().next().unwrap();
    submit_surely(&cluster, majority, 3).await;
    let elected =
        |id: NodeId| matches!(*cluster.client(id).leadership().borrow(), Leadership::Leading { term: t } if t > term);
    wait_until("a new leader", || others.clone().any(elected)).await;

    cluster.hub.heal();
    submit_surely(&cluster, leader, 4).await;
    cluster.converge().await;
    for id in cluster.running() {
        assert!(cluster.client(id).read(|state| [0, 3, 4].into_iter().all(|n| has(state, n))));
        assert!(cluster.client(id).read(|state| !has(state, 2)), "a refused write took effect");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_no_write_is_acknowledged() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    let follower = cluster.follower().await;
    let other = cluster.ids.iter().copied().find(|id| *id != leader && *id != follower).unwrap();
    cluster.kill(leader).await;
    cluster.kill(other).await;

    let begun = clock::instant();
    let refused = cluster.client(follower).submit(submission(1), Duration::from_secs(2)).await.unwrap_err();
    assert!(matches!(refused, Error::NoLeader), "{refused}");
    assert!(begun.elapsed() < LIMIT / 3, "the refusal took too long");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_recovers_from_disk() {
    let mut cluster = Cluster::with(3, options()).await;
    cluster.leader().await;
    for n in 0..10 {
        submit_surely(&cluster, cluster.ids[0], n).await;
    }
    let index = cluster.converge().await;
    let ids = cluster.ids.clone();
    let hash = cluster.client(ids[0]).read(|state| state.hash());
    for id in &ids {
        cluster.kill(*id).await;
    }
    for id in &ids {
        cluster.start(*id).await.unwrap();
        let client = cluster.client(*id);
        let restored = client.read(|state| (state.applied(), state.hash()));
        println!("{id} restarts with index {} of {index}", restored.0);
        // Nodes that are back already may have elected a leader, which writes.
        assert!(restored.0 != index || restored.1 == hash);
    }
    wait_until("all ready", || ids.iter().all(|id| cluster.client(*id).status().ready)).await;
    cluster.converge().await;
    for id in &ids {
        assert!(cluster.client(*id).read(|state| (0..10).all(|n| has(state, n))));
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_write_without_an_answer_is_unknown_and_sent_once() {
    let cluster = Cluster::new(3).await;
    let follower = cluster.follower().await;
    let (leader, term) = cluster.leader().await;
    submit_surely(&cluster, follower, 0).await;
    cluster.hub.lose_answers(Lane::Forward);
    let before = cluster.hub.carried::<Submit>();

    let unknown = cluster.client(follower).submit(submission(1), LIMIT).await.unwrap_err();
    assert!(matches!(unknown, Error::Unknown(_)), "{unknown}");
    assert_eq!(cluster.hub.carried::<Submit>(), before + 1);
    let deposed = || cluster.client(leader).status().term > term;
    let has_it = || cluster.client(leader).read(|state| has(state, 1));
    wait_until("the write takes effect, unless the leader was replaced", || has_it() || deposed()).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_is_replaced_and_steps_down_when_resumed() {
    let cluster = Cluster::with(3, options()).await;
    let (leader, term) = cluster.leader().await;
    let other = cluster.follower().await;
    cluster.hub.pause(leader);
    submit_surely(&cluster, other, 1).await;
    let refused = cluster.client(leader).submit_as_leader(term, vec![submission(2)], Duration::from_secs(3)).await;
    assert!(refused.is_err());

    cluster.hub.heal();
    wait_until("the old leader knows the new term", || cluster.client(leader).status().term > term).await;
    assert_eq!(*cluster.client(leader).leadership().borrow(), Leadership::Following);
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_has_applied_all_acknowledged_writes() {
    let cluster = Cluster::new(3).await;
    let written = AtomicU64::new(0);
    let write = async {
        for n in 0..u64::MAX {
            submit_surely(&cluster, cluster.ids[n as usize % 3], n).await;
            written.store(n + 1, Ordering::SeqCst);
        }
    };
    let lead = async {
        for round in 1..=2 {
            wait_until("more jobs are written", || written.load(Ordering::SeqCst) >= 20 * round).await;
            let (leader, next) = (cluster.leader().await.0, cluster.follower().await);
            // The others answer heartbeats at once, but store the new leader's first entry late: until then it is
            // elected, but may not lead.
            for id in cluster.ids.iter().filter(|id| **id != next) {
                cluster.hub.slow(*id, Duration::from_millis(500));
            }
            let elected = cluster.client(leader).transfer_leadership(Some(next), LIMIT).await.unwrap();
            let client = cluster.client(elected);
            wait_until("the new leader may run its duties", || {
                let Leadership::Leading { term } = *client.leadership().borrow() else { return false };
                let acknowledged = written.load(Ordering::SeqCst);
                client.read(|state| {
                    assert_eq!(state.applied_term(), term, "a leader has applied no entry of its term");
                    assert!((0..acknowledged).all(|n| has(state, n)), "the leader lacks some of {acknowledged} jobs");
                });
                true
            })
            .await;
            cluster.hub.heal();
        }
    };
    tokio::select! {
        () = write => {}
        () = lead => {}
    }
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_stopped_transfers_its_leadership() {
    let mut cluster = Cluster::with(3, options()).await;
    let (leader, _) = cluster.leader().await;
    submit_surely(&cluster, leader, 1).await;
    let begun = clock::instant();
    cluster.stop(leader).await;
    let survivor = cluster.running()[0];
    submit_surely(&cluster, survivor, 2).await;
    println!("stop and first write took {} ms", begun.elapsed().as_millis());
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_is_ready_only_after_it_has_caught_up() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let late = cluster.follower().await;
    cluster.converge().await;
    cluster.kill(late).await;

    // Too large for one request, so that catching up takes a while.
    let commands = (0..20).map(|n| submission_of(n, 900 << 10)).collect();
    let committed = cluster.client(leader).submit_many(commands, LIMIT).await.unwrap();

    cluster.hub.delay(Duration::from_millis(40));
    cluster.start(late).await.unwrap();
    let client = cluster.client(late);
    let mut applied = 0;
    wait_until("ready", || {
        let ready = client.status().ready;
        applied = client.status().applied;
        ready
    })
    .await;
    assert!(applied >= committed.index, "ready at {applied}, committed is {}", committed.index);
    assert!(client.read(|state| (0..20).all(|n| has(state, n))));
    cluster.shutdown().await;
}

/// Copies a directory with its content.
fn copy(from: &std::path::Path, to: &std::path::Path) {
    let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_log_lost_entries_catches_up_under_the_same_leader() {
    let mut cluster = Cluster::new(3).await;
    let (leader, member) = (cluster.leader().await, cluster.follower().await);
    submit_surely(&cluster, leader.0, 0).await;
    cluster.converge().await;
    cluster.kill(member).await;
    let (kept, data) = (tempfile::tempdir().unwrap(), cluster.dir(member));
    let old = kept.path().join("old");
    copy(&data, &old);
    cluster.start(member).await.unwrap();
    for n in 1..4 {
        submit_surely(&cluster, leader.0, n).await;
    }
    cluster.converge().await;

    cluster.kill(member).await;
    std::fs::remove_dir_all(&data).unwrap();
    copy(&old, &data);
    cluster.start(member).await.unwrap();
    submit_surely(&cluster, leader.0, 4).await;
    cluster.converge().await;
    assert_eq!(cluster.leader().await, leader);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_slow_disks_a_leader_is_elected_and_stays() {
    let mut cluster = Cluster::stopped(3, options());
    for id in cluster.ids.clone() {
        // Longer than the time between two elections, if they did not wait for disks.
        cluster.hub.slow(id, cluster.options.election_max / 2);
        cluster.start(id).await.unwrap();
    }
    let (leader, term) = cluster.leader().await;
    for n in 0..4 {
        submit_surely(&cluster, cluster.ids[n as usize % 3], n).await;
    }
    assert_eq!(cluster.leader().await, (leader, term), "slow writes caused an election");

    cluster.kill(leader).await;
    submit_surely(&cluster, cluster.running()[0], 4).await;
    assert!(cluster.leader().await.1 > term);
    cluster.start(leader).await.unwrap();
    cluster.hub.heal();
    cluster.converge().await;
    assert!(cluster.client(leader).read(|state| (0..5).all(|n| has(state, n))));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_are_answered_while_entries_wait_for_the_disk() {
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let followers: Vec<NodeId> = cluster.ids.iter().copied().filter(|id| *id != leader).collect();
    for id in &followers {
        cluster.hub.slow(*id, Duration::from_secs(2));
    }
    let client = cluster.client(leader);
    // On a busy machine, a read may take longer than the disks. Then it is tried beside another write.
    let mut confirmed = false;
    for n in 0..10 {
        let before = client.status().last_log;
        let read = async {
            let has_entry = |id: &NodeId| cluster.client(*id).status().last_log > before;
            wait_until("the followers have an entry", || followers.iter().all(has_entry)).await;
            // A read is confirmed by answers to heartbeats.
            client.wait_linearizable(LIMIT).await.unwrap();
        };
        confirmed = tokio::select! {
            _ = client.submit(submission(n), LIMIT) => false,
            () = read => true,
        };
        if confirmed {
            break;
        }
    }
    assert!(confirmed, "no read was confirmed while entries waited for the disks");
    cluster.hub.heal();
    cluster.shutdown().await;
}
