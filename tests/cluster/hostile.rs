//! What nodes must refuse: a wiped node with its old key, random bytes, and peers that forge or flood.

use std::fs;
use std::io::Write as _;
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1 as proto;
use ciro_domain::files::FileRef;
use ciro_domain::{Digest, JobId, PeerId};
use ciro_mesh::{Lane, Topic};
use rand::{Rng as _, RngExt as _};
use serde_json::Value;

use crate::harness::client::Mark;
use crate::harness::cluster::{Cluster, NETWORK};
use crate::harness::intruder::{Intruder, signed};
use crate::{secs, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_data_was_wiped_is_refused_under_its_old_key() {
    let mut cluster = Cluster::start(3, 1).await;
    let node = cluster.follower().await;
    let ticket = cluster.client.submit(node, &cluster.client.mark(0.1)).await;
    cluster.client.ended(node, &ticket.id, secs(20)).await;
    cluster.kill(node);

    let (data, kept) = (cluster.nodes[node].dir.join("data"), cluster.nodes[node].dir.join("data.kept"));
    fs::rename(&data, &kept).unwrap();
    fs::create_dir(&data).unwrap();
    fs::copy(kept.join("node.key"), data.join("node.key")).unwrap();
    cluster.launch(node);
    let process = cluster.nodes[node].process.take().expect("just launched");
    let log = cluster.nodes[node].dir.join("log");
    let status = process.wait(secs(30)).await;
    assert!(!status.success(), "a voter without its data was admitted");
    let said = fs::read_to_string(&log).unwrap();
    let end: String = said.lines().rev().take(5).collect::<Vec<_>>().join("\n").to_lowercase();
    assert!(end.contains("another data directory"), "the message does not name the cause: {end}");
    println!("refused with {status}: {end}");

    // The cluster continues without the node, and accepts it again with its data.
    let running = cluster.running()[0];
    let second = cluster.client.submit(running, &cluster.client.mark(0.1)).await;
    cluster.client.ended(running, &second.id, secs(20)).await;
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&kept, &data).unwrap();
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside results_of_another_workers_job_are_refused"]
async fn random_bytes_on_the_p2p_port_are_harmless() {
    let mut cluster = Cluster::start(3, 1).await;
    let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.process.as_ref().unwrap().pid()).collect();
    let mut open = Vec::new();
    for node in 0..3 {
        let address = ("127.0.0.1", cluster.nodes[node].p2p);
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..1_000 {
            let mut packet = vec![0; cluster.rng.random_range(1..1_400)];
            cluster.rng.fill_bytes(&mut packet);
            // Half of the packets look like the start of a QUIC handshake.
            packet[0] |= if cluster.rng.random() { 0xc0 } else { 0 };
            let _ = socket.send_to(&packet, address);
        }
        for turn in 0..60 {
            let Ok(mut stream) = TcpStream::connect(address) else { continue };
            stream.set_write_timeout(Some(secs(1))).unwrap();
            let mut noise = vec![0; 64 * 1024];
            cluster.rng.fill_bytes(&mut noise);
            let greeting: &[u8] = match turn % 3 {
                0 => b"\x13/multistream/1.0.0\n\x07/noise\n",
                1 => b"\x13/multistream/1.0.0\n\xff\xff\xff\xff\x0f",
                _ => b"POST /jobs HTTP/1.1\r\n\r\n",
            };
            let _ = stream.write_all(greeting).and_then(|()| stream.write_all(&noise));
            open.push(stream);
        }
    }
    assert!(open.len() >= 3, "too few connections were opened: {}", open.len());
    let ticket = cluster.client.submit(0, &cluster.client.mark(0.1)).await;
    let job = cluster.client.ended(1, &ticket.id, secs(20)).await;
    assert_eq!(job["state"], "completed", "{job}");
    tokio::time::sleep(Duration::from_millis(500)).await;
    for (node, pid) in pids.into_iter().enumerate() {
        let process = cluster.nodes[node].process.as_mut().unwrap();
        process.must_run();
        assert_eq!(process.pid(), pid);
    }
    drop(open);
    cluster.finish().await;
}

fn ids(cluster: &Cluster) -> Vec<PeerId> {
    cluster.nodes.iter().map(|node| node.id.parse().expect("a peer id")).collect()
}

/// A node's view of a peer.
async fn peer_view(cluster: &Cluster, node: usize, peer: PeerId) -> Option<Value> {
    let peers = cluster.client.get(node, "/network/peers?limit=1000").await?.body;
    let peer = peer.to_string();
    peers["peers"].as_array()?.iter().find(|view| view["id"] == peer.as_str()).cloned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_of_another_workers_job_are_refused() {
    let cluster = Cluster::start(3, 1).await;
    let nodes = ids(&cluster);
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    let honest = cluster.client.submit(0, &cluster.client.mark(6.0)).await;
    let running = cluster.client.in_state(0, &honest.id, "running", secs(10)).await;
    let job: JobId = honest.id.parse().expect("a job id");
    for node in &nodes {
        intruder.connected(*node).await;
        // The job was awarded to another worker, so the intruder can not report it, registered or not. The same goes
        // for an unknown job.
        for attempt in [0, 1, 2, u32::MAX] {
            let forged = [job, JobId(rand::random())].map(|job| intruder.report(job, attempt, b"forged\n")).to_vec();
            let reply = intruder.send_reports(*node, forged).await.expect("the node answers");
            assert!(reply.items.iter().all(|item| !item.accepted), "attempt {attempt}: {reply:?}");
        }
        let stolen = signed(job, 1, b"forged\n", Bytes::from_static(&[7; 64]));
        assert_eq!(intruder.send_reports(*node, vec![stolen]).await, None, "an invalid signature");
        let copies = vec![intruder.report(job, 1, b"forged\n"); 2];
        assert_eq!(intruder.send_reports(*node, copies).await, None, "two reports of one attempt");
        let reply = intruder.register(*node, "nothing").await;
        assert!(reply.is_some_and(|reply| reply.items[0].accepted), "anybody may register");
    }
    let ended = cluster.client.ended(1, &honest.id, secs(20)).await;
    assert_eq!((&ended["attempt"], &ended["worker_id"]), (&running["attempt"], &running["worker_id"]), "{ended}");

    // The worker's signature is public, but another peer can not use it.
    let result = cluster.client.result(1, &honest.id).await;
    let bytes = |field: &str| STANDARD.decode(result[field].as_str().expect("base64")).unwrap();
    let replay = signed(job, 1, &bytes("output"), bytes("signature").into());
    assert_eq!(intruder.send_reports(nodes[0], vec![replay]).await, None, "a repeated signature of another worker");
    for (node, id) in nodes.iter().enumerate() {
        let view = peer_view(&cluster, node, intruder.mesh.id()).await.expect("the intruder is known");
        assert!(view["offences"].as_u64() >= Some(1), "{id}: {view}");
    }
    cluster.finish().await;
}

/// A node's counter `name` with the label `reason`.
async fn counted(cluster: &Cluster, node: usize, name: &str, reason: &str) -> f64 {
    let metrics = cluster.client.get(node, "/metrics?format=json").await.expect("the node answers").body;
    let samples = metrics["metrics"][name]["samples"].as_array().cloned().unwrap_or_default();
    let sample = samples.into_iter().find(|sample| sample["labels"]["reason"] == reason);
    sample.and_then(|sample| sample["value"].as_f64()).unwrap_or(0.0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_messages_are_counted_and_only_deliberate_ones_are_offences() {
    let mut cluster = Cluster::start_with(3, 1, &[("CIRO__METRICS__ENABLED", "true")]).await;
    let nodes = ids(&cluster);
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    // The job must run until the end of the checks: all reports about an ended job are answered the same.
    let honest = cluster.client.submit(0, &cluster.client.mark(20.0)).await;
    cluster.client.in_state(0, &honest.id, "running", secs(10)).await;
    let job: JobId = honest.id.parse().expect("a job id");
    for (node, id) in nodes.iter().enumerate() {
        intruder.connected(*id).await;
        intruder.register(*id, "nothing").await.expect("anybody may register");
        for (job, attempt, code, offences) in [
            (JobId(rand::random()), 1, "unknown_job", 0.0),
            (job, 0, "stale_attempt", 0.0),
            (job, 2, "stale_attempt", 0.0),
            (job, 1, "wrong_worker", 1.0),
        ] {
            let before = counted(&cluster, node, "ciro_workers_refused_total", code).await;
            let reply = intruder.send_reports(*id, vec![intruder.report(job, attempt, b"forged\n")]).await;
            assert_eq!(reply.expect("the node answers").items[0].code, code, "attempt {attempt}");
            assert_eq!(counted(&cluster, node, "ciro_workers_refused_total", code).await, before + 1.0);
            assert_eq!(counted(&cluster, node, "ciro_mesh_offences_total", "anothers_run").await, offences, "{code}");
        }
    }
    let what = "bids for a round that was never announced count as an offence";
    let leader = until(secs(20), what, async || {
        let leader = cluster.leader().await;
        let term = cluster.client.get(leader, "/status").await?.body["term"].as_u64()?;
        let bids = proto::Bids { term, seq: u64::MAX - u64::from(rand::random::<u32>()), ..invented_bids() };
        intruder.publish(Topic::Bids, wire::encode(&bids));
        // The leader reads bids in its next round.
        cluster.client.submit(leader, &cluster.client.mark(0.0)).await;
        let offences = counted(&cluster, leader, "ciro_mesh_offences_total", "invented_round").await;
        (offences >= 1.0).then_some(leader)
    })
    .await;
    assert!(counted(&cluster, leader, "ciro_auction_ignored_total", "never_announced").await >= 1.0);
    cluster.finish().await;
}

fn invented_bids() -> proto::Bids {
    let bid =
        |_| proto::Bid { job: Bytes::copy_from_slice(&rand::random::<[u8; 16]>()), attempt: 1, ..Default::default() };
    proto::Bids {
        term: 1,
        seq: rand::random(),
        room: u32::MAX,
        bids: (0..100).map(bid).collect(),
        ..Default::default()
    }
}

/// A field of node 0's statistics of the topic `bids`.
async fn bids(cluster: &Cluster, field: &str) -> Option<u64> {
    let stats = cluster.client.get(0, "/network/stats").await?.body;
    stats["topics"].as_array()?.iter().find(|topic| topic["topic"] == "bids")?[field].as_u64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside forged_messages_are_counted_and_only_deliberate_ones_are_offences"]
async fn bids_of_unregistered_peers_are_not_forwarded() {
    let cluster = Cluster::start(1, 1).await;
    let node = ids(&cluster)[0];
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    intruder.connected(node).await;
    let publish = || intruder.publish(Topic::Bids, wire::encode(&invented_bids()));
    until(secs(20), "the node does not forward the bids", async || {
        publish();
        (bids(&cluster, "ignored").await? >= 5).then_some(())
    })
    .await;
    intruder.register(node, "nothing").await.expect("anybody may register");
    let (heard, ignored) = (bids(&cluster, "messages_in").await.unwrap(), bids(&cluster, "ignored").await.unwrap());
    until(secs(20), "the node accepts more bids", async || {
        publish();
        (bids(&cluster, "messages_in").await? >= heard + 20).then_some(())
    })
    .await;
    // Some bids may have arrived before the registration.
    assert!(bids(&cluster, "ignored").await.unwrap() < ignored + 10, "bids of a registered worker are not forwarded");
    cluster.finish().await;
}

/// Waits until every node has disconnected the intruder and counted at least so many offences.
async fn until_disconnected(cluster: &mut Cluster, intruder: &Intruder, offences: u64) {
    for (node, id) in ids(cluster).into_iter().enumerate() {
        until(secs(10), &format!("{id} disconnects the intruder"), async || {
            let view = peer_view(cluster, node, intruder.mesh.id()).await?;
            (view["offences"].as_u64()? >= offences && view["connected"] == false).then_some(())
        })
        .await;
        // The intruder dials again. Its connection may be established before it is refused, so the check is that it
        // gets no answer.
        assert!(intruder.register(id, "nothing").await.is_none(), "a disconnected peer was served");
        cluster.nodes[node].process.as_mut().unwrap().must_run();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside forged_messages_are_counted_and_only_deliberate_ones_are_offences"]
async fn a_flooding_peer_is_disconnected() {
    let mut cluster = Cluster::start(3, 1).await;
    let nodes = ids(&cluster);
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    for node in &nodes {
        intruder.connected(*node).await;
    }
    let begun = cluster.client.submit(0, &cluster.client.mark(1.0)).await;
    // Random bytes, and well-formed bids for rounds and jobs that do not exist.
    let mut noise = vec![0; 8 * 1024];
    for node in 0..3 {
        until(secs(20), &format!("node {node} lowers the intruder's gossip score"), async || {
            cluster.rng.fill_bytes(&mut noise);
            for topic in Topic::ALL {
                intruder.publish(topic, Bytes::copy_from_slice(&noise[..cluster.rng.random_range(1..noise.len())]));
            }
            intruder.publish(Topic::Bids, wire::encode(&invented_bids()));
            let score = peer_view(&cluster, node, intruder.mesh.id()).await?["gossip_score"].as_f64()?;
            (score < 0.0).then_some(())
        })
        .await;
    }
    until_disconnected(&mut cluster, &intruder, 1).await;

    // Another intruder, which sends requests that only members may send.
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    for node in &nodes {
        intruder.connected(*node).await;
    }
    for _ in 0..40 {
        for node in &nodes {
            for lane in Lane::ALL {
                let body = Bytes::copy_from_slice(&noise[..cluster.rng.random_range(0..2_048)]);
                let answer = intruder.mesh.request(*node, lane, body, Duration::from_millis(300)).await;
                assert!(answer.is_err(), "{lane:?} served a stranger: {answer:?}");
            }
        }
    }
    until_disconnected(&mut cluster, &intruder, 100).await;
    let after = cluster.client.submit(1, &cluster.client.mark(0.1)).await;
    for ticket in [begun, after] {
        let job = cluster.client.ended(2, &ticket.id, secs(20)).await;
        assert_eq!((&job["state"], &job["attempt"]), (&"completed".into(), &1.into()), "{job}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside the_job_of_a_killed_worker_is_reassigned_within_five_seconds"]
async fn a_worker_that_never_finishes_a_job_loses_it_at_the_timeout() {
    let cluster = Cluster::start_with(3, 1, &[("CIRO__SCHEDULER__LEASE_SECS", "5")]).await;
    let nodes = ids(&cluster);
    let intruder = Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await;
    for node in &nodes {
        intruder.connected(*node).await;
    }
    let reply = intruder.register(nodes[0], "mark").await.expect("the node answers");
    assert!(reply.items[0].accepted, "anybody may register: {reply:?}");
    let ticket = until(secs(60), "the intruder wins a job", async || {
        // Long enough for an honest worker on a busy machine.
        let short = Mark { timeout_secs: 5, ..cluster.client.mark(0.1) };
        let ticket = cluster.client.submit(0, &short).await;
        let won = until(secs(20), "the job is awarded", async || {
            let job = cluster.client.get(0, &format!("/jobs/{}", ticket.id)).await?.body;
            Some(job["worker_id"].as_str()?.to_owned())
        });
        (won.await == intruder.mesh.id().to_string()).then_some(ticket)
    })
    .await;
    let job = cluster.client.ended(1, &ticket.id, secs(60)).await;
    assert_eq!((&job["state"], &job["attempt"]), (&"completed".into(), &2.into()), "{job}");
    assert_ne!(job["worker_id"], intruder.mesh.id().to_string(), "{job}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_in_parts_cannot_claim_the_digest_of_other_bytes() {
    let cluster = Cluster::start(1, 0).await;
    let (node, intruder) = (ids(&cluster)[0], Intruder::join(NETWORK, cluster.addresses(), &cluster.tasks).await);
    intruder.connected(node).await;
    intruder.register_with(node, "train", &["metered", "checkpoints", "checkpoints:train"]).await.unwrap();
    let submission = serde_json::json!({"type": "train", "payload": "", "save_every_secs": 1});
    let id = cluster.client.accepted(0, "train", &submission).await.body["id"].as_str().unwrap().to_owned();
    cluster.client.in_state(0, &id, "running", secs(30)).await;
    let file = |bytes: &[u8]| wire::file_to_proto(FileRef { sha256: Digest::of(bytes), size: bytes.len() as u64 });
    for (number, claimed, code, status) in [(1, *b"code", "refused", 404), (2, [0; 4], "", 200)] {
        let save = proto::SaveCheckpoint {
            attempt: Some(wire::attempt_ref(id.parse().unwrap(), 1)),
            number,
            file: Some(file(&claimed)),
            parts: vec![file(&[0]), file(&[0; 3])],
            ..Default::default()
        };
        let request = wire::encode(&proto::FileRequest { body: Some(proto::file_request::Body::Save(save)) });
        let reply = until(secs(30), "the node has decided", async || {
            let reply = intruder.mesh.request(node, Lane::Files, request.clone(), secs(10)).await.ok()?;
            wire::decode::<proto::FileReply>(reply).filter(|reply| reply.code != "copying")
        })
        .await;
        assert_eq!(reply.code, code, "{reply:?}");
        assert_eq!(crate::files::get(&cluster.client, 0, &crate::files::name(&claimed)).await.unwrap().0, status);
    }
    cluster.client.cancel(0, &id).await;
    cluster.finish().await;
}
