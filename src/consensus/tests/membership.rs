//! Admission to Raft traffic: members only, and only with their original data.

use bytes::Bytes;
use ciro_domain::PeerId;
use ciro_mesh::Lane;

use crate::Error;
use crate::testing::cluster::{Cluster, LIMIT, has, options, submission, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_is_refused_with_a_reason() {
    let mut cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let wiped = cluster.follower().await;
    cluster.client(leader).submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    cluster.converge().await;
    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();

    cluster.start(wiped).await.unwrap();
    let failed = tokio::time::timeout(LIMIT, cluster.raft(wiped).failed()).await.unwrap();
    assert!(matches!(failed, Error::LostData(_)), "{failed:?}");
    let message = failed.to_string();
    assert!(message.contains(&wiped.to_string()) && message.contains("Restore the original directory"), "{message}");
    assert_eq!(cluster.client(wiped).status().last_log, 0, "the refused node got log entries");

    cluster.client(leader).submit(submission(2), LIMIT).await.unwrap().1.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_and_invalid_requests_are_refused() {
    let cluster = Cluster::new(3).await;
    let (leader, _) = cluster.leader().await;
    let member = cluster.follower().await;
    let stranger = PeerId([77; 32]);
    for lane in [Lane::Append, Lane::Control, Lane::Snapshot, Lane::Forward] {
        let refused = cluster.raft(leader).serve(stranger, lane, Bytes::from_static(&[9, 0, 0])).await.unwrap_err();
        assert!(refused.to_string().contains("not a member"), "{refused}");
        for garbage in [&b""[..], b"\xff", b"\x02\xff\xff\xff\xff\xff\xff\xff\xff", b"\x09\xfc\xff\xff\xff\xff\x00"] {
            let answer = cluster.raft(leader).serve(member, lane, Bytes::from_static(garbage)).await;
            assert!(answer.is_err(), "{garbage:?} on {lane:?}");
        }
    }
    let members: std::collections::BTreeSet<_> = cluster.ids.iter().copied().collect();
    wait_until("the mesh knows the members", || cluster.hub.members_of(leader) == members).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_outside_its_member_list_does_not_start() {
    let mut cluster = Cluster::stopped(2, options());
    cluster.options.initial_members.remove(0);
    let refused = cluster.start(cluster.ids[0]).await.unwrap_err();
    assert!(matches!(&refused, Error::Setup(why) if why.contains("not among the initial members")), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_start_late_still_form_one_cluster() {
    let mut cluster = Cluster::stopped(3, options());
    let ids = cluster.ids.clone();
    cluster.start(ids[2]).await.unwrap();
    wait_until("the late node knows the members", || cluster.client(ids[2]).status().members.len() == 3).await;
    cluster.start(ids[0]).await.unwrap();
    cluster.leader().await;
    cluster.client(ids[2]).submit(submission(1), LIMIT).await.unwrap().1.unwrap();
    cluster.start(ids[1]).await.unwrap();
    cluster.converge().await;
    assert!(cluster.client(ids[1]).read(|state| has(state, 1)));
    cluster.shutdown().await;
}
