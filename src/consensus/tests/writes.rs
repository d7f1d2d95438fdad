//! Writes and reads through any node.

use std::time::Duration;

use ciro_domain::basics::feature_level::NEWEST;
use ciro_domain::command::Applied;
use ciro_domain::workers::worker::{Capabilities, Location};
use ciro_domain::{Command, PeerId, State};
use ciro_mesh::Lane;

use crate::codec::{Blob, Encoded};
use crate::messages::Submit;
use crate::proposal::Scope;
use crate::proposal_queue::CommandBatch;
use crate::testing::cluster::{Cluster, LIMIT, has, job, steady, submission, submission_of, wait_until};
use crate::{Error, Leadership, Options, Role};

#[tokio::test(flavor = "multi_thread")]
async fn every_node_accepts_writes() {
    let cluster = Cluster::new(3).await;
    cluster.leader().await;
    for (n, id) in (0..).zip(cluster.ids.clone()) {
        let client = cluster.client(id);
        let (index, reply) = client.submit(submission(n), LIMIT).await.unwrap();
        assert_eq!(reply, Ok(Applied::Submitted { job: job(n), created: true }));
        assert!(client.read(|state| has(state, n)), "the node has not applied its own submission");
        assert!(client.status().applied >= index);
        assert!(*client.applied().borrow() >= index);
    }
    let register = Command::RegisterWorker {
        worker: PeerId([99; 32]),
        capabilities: Box::new(Capabilities { max_parallel_jobs: 2, ..Capabilities::default() }),
        location: Location::default(),
        version: "1".into(),
    };
    let follower = cluster.client(cluster.follower().await);
    follower.submit(register, LIMIT).await.unwrap().1.unwrap();
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_is_ready_at_once() {
    let cluster = Cluster::new(1).await;
    let id = cluster.ids[0];
    let client = cluster.client(id);
    client.submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    client.wait_linearizable(LIMIT).await.unwrap();
    cluster.leader().await;
    // `ready` is set by another task, shortly after the log has caught up.
    wait_until("ready", || client.status().ready).await;
    let status = client.status();
    assert_eq!((status.role, status.leader, status.staleness_ms), (Role::Leader, Some(id), Some(0)));
    assert_eq!(client.storage().min_free_bytes, 0);
    assert!(client.storage().free_bytes > 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_that_requires_tokens_is_ready_only_after_its_first_entry() {
    let mut cluster =
        Cluster::stopped(1, Options { newest_level: NEWEST, new_cluster_requires_tokens: true, ..steady() });
    let id = cluster.ids[0];
    cluster.hub.slow(id, Duration::from_millis(500));
    cluster.start(id).await.unwrap();
    let client = cluster.client(id);
    wait_until("ready", || client.status().ready).await;
    assert!(client.read(State::requires_tokens) && !client.is_token_rule_unknown(), "it would refuse every request");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commands_share_log_entries() {
    const COMMANDS: u64 = 1_000;
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let client = cluster.client(leader);
    let before = client.status().last_log;

    let submit = |n| {
        let client = client.clone();
        async move { client.submit(submission(n), LIMIT).await.unwrap().1.unwrap() }
    };
    futures::future::join_all((0..COMMANDS).map(submit)).await;

    let entries = client.status().last_log - before;
    println!("{COMMANDS} commands in {entries} log entries");
    assert!(entries <= COMMANDS / 10, "{entries} entries");
    assert!(client.read(|state| (0..COMMANDS).all(|n| has(state, n))));
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_keep_their_order_across_log_entries() {
    let cluster = Cluster::with(3, crate::Options { inflight: 300, ..steady() }).await;
    let follower = cluster.client(cluster.follower().await);
    // The leader's own commands about the members share the proposal queue, so wait until they are done.
    let noted = || follower.read(|state| state.members().raft_members().all(|(_, known)| known.incarnation.is_some()));
    wait_until("all members are recorded", noted).await;
    let commands = (0..1_000).map(submission).collect();
    let committed = follower.submit_many(commands, LIMIT).await.unwrap();
    for (n, reply) in (0..).zip(&committed.replies) {
        assert_eq!(reply, &Ok(Applied::Submitted { job: job(n), created: true }));
    }
    assert_eq!(committed.replies.len(), 1_000);
    assert!(follower.submit_many(Vec::new(), LIMIT).await.unwrap().replies.is_empty());
    cluster.shutdown().await;
}

/// A batch is useful only as a whole, so only its first part may be refused.
#[tokio::test(flavor = "multi_thread")]
async fn the_rest_of_a_batch_waits_for_a_busy_leader() {
    let cluster = Cluster::with(3, crate::Options { inflight: 20, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    let (busy, follower) = (cluster.client(leader), cluster.client(cluster.follower().await));
    let rival = async |first: u64| {
        for turn in 0..u64::MAX {
            let commands = (0..10).map(|n| submission(first + turn * 10 + n)).collect();
            let _ = busy.submit_many(commands, LIMIT).await;
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let batch = async {
        loop {
            match follower.submit_many((0..200).map(submission).collect(), LIMIT).await {
                Err(Error::Overloaded) => {}
                outcome => return outcome.unwrap(),
            }
        }
    };
    let committed = tokio::select! {
        committed = batch => committed,
        () = async { tokio::join!(rival(1 << 20), rival(1 << 30)); } => unreachable!("the other clients never stop"),
    };
    assert_eq!(committed.replies.len(), 200);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_above_the_size_limit_are_refused() {
    let cluster = Cluster::new(3).await;
    let follower = cluster.client(cluster.follower().await);
    let commands = (0..4).map(|n| submission_of(n, 900 << 10)).chain([submission_of(9, 1_900 << 10)]).collect();
    follower.submit_many(commands, LIMIT).await.unwrap();
    assert!(follower.read(|state| has(state, 9)));

    let refused = follower.submit(submission_of(10, 3 << 20), LIMIT).await.unwrap_err();
    assert!(matches!(refused, Error::TooLarge { .. }), "{refused}");
    cluster.converge().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_beyond_the_queue_limit_are_refused_at_once() {
    let cluster = Cluster::with(3, crate::Options { inflight: 10, ..steady() }).await;
    let (leader, _) = cluster.leader().await;
    let client = cluster.client(leader);
    cluster.hub.delay(Duration::from_millis(50));
    let submit = |n| {
        let client = client.clone();
        async move { client.submit(submission(n), LIMIT).await.map(|(_, reply)| reply.unwrap()) }
    };
    let results = futures::future::join_all((0..50).map(submit)).await;
    let refused = results.iter().filter(|result| matches!(result, Err(Error::Overloaded))).count();
    // One of the ten commands in flight may be the leader's own, about the members.
    assert!((1..=41).contains(&refused), "{refused} refused");
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 50 - refused);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_new_jobs_only() {
    let cluster = Cluster::with(1, crate::Options { min_free_bytes: u64::MAX, ..steady() }).await;
    let client = cluster.client(cluster.ids[0]);
    let refused = client.submit(submission(1), LIMIT).await.unwrap_err();
    assert!(matches!(refused, Error::Storage(ciro_storage::Error::Full(_))), "{refused:?}");
    let cancel = Command::Cancel { job: job(1), reason: "still possible".into() };
    assert!(client.submit(cancel, LIMIT).await.unwrap().1.is_err(), "the state must refuse it, not the queue");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_refuses_only_the_new_jobs_of_a_batch() {
    let mut cluster = Cluster::stopped(3, steady());
    for (id, min_free_bytes) in cluster.ids.clone().into_iter().zip([u64::MAX, 0, 0]) {
        cluster.options.min_free_bytes = min_free_bytes;
        cluster.start(id).await.unwrap();
    }
    let (full, other) = (cluster.ids[0], cluster.ids[1]);
    // The leader stays, because no other voter can store files.
    cluster.ids.iter().for_each(|id| cluster.client(*id).record_files_problem(Some("read-only".into())));
    cluster.leader().await;
    cluster.client(other).transfer_leadership(Some(full), LIMIT).await.unwrap();

    let client = cluster.client(other);
    let submit = |n| {
        let client = client.clone();
        let cancel = Command::Cancel { job: job(n), reason: "there is no such job".into() };
        let command = if n % 2 == 0 { submission(n) } else { cancel };
        async move { (n, client.submit(command, LIMIT).await) }
    };
    for (n, result) in futures::future::join_all((0..200).map(submit)).await {
        match result {
            Err(Error::Storage(ciro_storage::Error::Full(_))) if n % 2 == 0 => {}
            Ok((_, Err(_))) if n % 2 == 1 => {} // refused by the state, not by the queue
            other => panic!("{n}: {other:?}"),
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_proposal_queue_is_also_bounded_in_bytes() {
    let mut cluster = Cluster::stopped(3, steady());
    let alone = cluster.ids[0];
    cluster.start(alone).await.unwrap();
    let client = cluster.client(alone);
    let bytes = bytes::Bytes::from(vec![0; 2 << 20]);
    // Long enough for all proposals to arrive before the first releases its capacity.
    let limit = Duration::from_secs(3);
    let submit = |_| {
        let commands = Encoded { count: 1, bytes: Blob(bytes.clone()) };
        client.proposals.submit(CommandBatch { commands, submits: true, urgent: true }, Scope::Anywhere, limit, false)
    };
    let results = futures::future::join_all((0..140).map(submit)).await;
    let refused = results.iter().filter(|result| matches!(result, Err(Error::Overloaded))).count();
    let waited = results.iter().filter(|result| matches!(result, Err(Error::NoLeader))).count();
    assert_eq!((refused, waited), (13, 127));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_reads_writes_acknowledged_by_other_nodes() {
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let follower = cluster.follower().await;
    for n in 0..20 {
        cluster.client(leader).submit(submission(n), LIMIT).await.unwrap().1.unwrap();
        let index = cluster.client(follower).wait_linearizable(LIMIT).await.unwrap();
        assert!(cluster.client(follower).read(|state| has(state, n)), "write {n} is missing at index {index}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_duties_write_only_in_their_own_term() {
    let cluster = Cluster::new(3).await;
    let (leader, term) = cluster.leader().await;
    let follower = cluster.follower().await;
    let forwarded = cluster.hub.carried::<Submit>();

    let committed = cluster.client(leader).submit_as_leader(term, vec![submission(1)], LIMIT).await.unwrap();
    assert_eq!(committed.term, term);
    for (id, term) in [(leader, term + 1), (leader, term - 1), (follower, term)] {
        let refused = cluster.client(id).submit_as_leader(term, vec![submission(2)], LIMIT).await;
        assert!(matches!(refused, Err(Error::NoLeader)), "{refused:?}");
    }
    assert_eq!(cluster.hub.carried::<Submit>(), forwarded, "a write was forwarded");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_request_a_leadership_transfer() {
    let cluster = Cluster::new(3).await;
    let (leader, term) = cluster.leader().await;
    let follower = cluster.follower().await;
    let moved = cluster.client(follower).transfer_leadership(Some(follower), LIMIT).await.unwrap();
    assert_eq!(moved, follower);
    crate::testing::cluster::wait_until("the old leader follows", || {
        *cluster.client(leader).leadership().borrow() == Leadership::Following
    })
    .await;
    let (now, later) = cluster.leader().await;
    assert_eq!(now, follower);
    assert!(later > term);
    let nobody = cluster.client(follower).transfer_leadership(Some(PeerId([77; 32])), LIMIT).await;
    assert!(matches!(nobody, Err(Error::Setup(_))), "{nobody:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_once_although_the_answer_is_lost() {
    let cluster = Cluster::new(3).await;
    let (_, term) = cluster.leader().await;
    let follower = cluster.client(cluster.follower().await);
    cluster.hub.lose_answers(Lane::Forward);
    let unheard = follower.transfer_leadership(None, LIMIT).await;
    assert!(matches!(unheard, Err(Error::Timeout)), "{unheard:?}");
    let moved = || cluster.ids.iter().any(|id| cluster.client(*id).status().term == term + 1);
    crate::testing::cluster::wait_until("a new term", moved).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(cluster.ids.iter().all(|id| cluster.client(*id).status().term == term + 1), "leadership moved twice");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_clock_advances_when_the_wall_clock_is_behind() {
    let cluster = Cluster::new(1).await;
    let client = cluster.client(cluster.ids[0]);
    cluster.leader().await;
    let ahead = ciro_base::clock::now().after_ms(3_600_000);
    cluster.submit_as_earlier_leader(ahead, &submission(1)).await;
    assert_eq!(client.read(State::now), ahead);

    let times = || (client.log_now(), client.read(State::now));
    let mut last = times();
    assert!(last.0 >= ahead);
    for n in 2..5 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        client.submit(submission(n), LIMIT).await.unwrap().1.unwrap();
        let now = times();
        assert!(now.0 > last.0 && now.1 > last.1 && now.0 >= now.1, "{now:?} after {last:?}");
        last = now;
    }
    cluster.shutdown().await;
}
