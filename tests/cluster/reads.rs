//! How fresh reads are: in sessions, by their headers, and after a node was paused.

use ciro_base::clock;
use futures::future::join_all;

use crate::harness::client::{Answer, Client};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

const SESSION: &str = "X-Ciro-Session";

/// A client that sends the session of the last answer with every request.
struct Session {
    client: Client,
    token: String,
    applied: u64,
}

impl Session {
    fn new(client: &Client) -> Self {
        Self { client: client.clone(), token: String::new(), applied: 0 }
    }

    /// Submits a job to `node` or, if that fails, to the next one, and returns its id.
    async fn write(&mut self, node: usize) -> String {
        let mark = self.client.mark(0.1);
        let ticket = self.client.submit(node, &mark).await;
        // A repeated submission to `node` with the same key returns the completed write and its session.
        let again = until(secs(20), "the write is answered again", async || {
            let answer = self.client.try_submit_in(&self.token, node, &mark).await?;
            matches!(answer.status, 200 | 201).then_some(answer)
        })
        .await;
        self.take(&again);
        ticket.id
    }

    /// Reads in the session, without other parameters for consistency.
    async fn read(&mut self, node: usize, path: &str) -> Option<Answer> {
        let answer = self.client.get_in(&self.token, node, path).await?;
        self.take(&answer);
        Some(answer)
    }

    /// Waits until `node` can show the job. Until then it may refuse, but not answer with an older state than the
    /// session has seen.
    async fn sees(&mut self, node: usize, id: &str, what: &str) {
        until(secs(30), what, async || {
            let answer = self.read(node, &format!("/jobs/{id}")).await?;
            assert!(matches!(answer.status, 200 | 503), "{what}: {answer:?}");
            (answer.status == 200).then_some(())
        })
        .await;
    }

    fn take(&mut self, answer: &Answer) {
        let applied: u64 = answer.header("X-Ciro-Applied-Index").parse().expect("an index");
        if answer.status < 300 {
            assert!(applied >= self.applied, "the session went back from {} to {applied}: {answer:?}", self.applied);
            self.applied = applied;
        }
        self.token = answer.header(SESSION).to_owned();
        assert!(!self.token.is_empty(), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_reads_its_own_writes_on_every_node_and_across_leaders() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut session = Session::new(&cluster.client);
    let mut written = Vec::new();
    for round in 0..3 {
        for node in cluster.running() {
            written.push(session.write(node).await);
            for reader in cluster.running() {
                let id = written.last().expect("one was written");
                let answer = session.read(reader, &format!("/jobs/{id}")).await.expect("the node answers");
                assert_eq!(answer.status, 200, "written on node {node}, not seen on node {reader}: {answer:?}");
            }
        }
        let leader = cluster.leader().await;
        cluster.kill(leader);
        for node in cluster.running() {
            for id in &written {
                // The other nodes know what the dead leader had committed as soon as one of them leads.
                session.sees(node, id, &format!("round {round}: node {node} has what the session has seen")).await;
            }
        }
        written.push(session.write(cluster.running()[0]).await);
        cluster.launch(leader);
        // The restarted node has to catch up. Until then it may refuse, but not answer with an older state than the
        // session has seen.
        let id = written.last().expect("one was written").clone();
        session.sees(leader, &id, "the node that was killed answers").await;
    }
    cluster.add_worker();
    cluster.finish().await;
}

/// A bug of another system, etcd #20418: a paused member answers a linearizable read with stale data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_follower_reports_how_old_its_state_is() {
    let mut cluster = Cluster::start_with(3, 0, &[("CIRO__API__LEASE_READS", "true")]).await;
    let paused_node = cluster.follower().await;
    let awake = cluster.leader().await;
    cluster.pause(paused_node);
    let mut session = Session::new(&cluster.client);
    let id = session.write(awake).await;
    let written = clock::instant();

    // The requests wait in the node's socket when it continues.
    let (client, path) = (cluster.client.clone(), format!("/jobs/{id}"));
    let (token, index) = (session.token.clone(), session.applied);
    let asked = cluster.tasks.spawn("ask", async move {
        join_all((0..60).map(|turn| {
            let (client, token, path) = (client.clone(), token.clone(), path.clone());
            async move {
                match turn % 6 {
                    0 => (client.get(paused_node, &path).await, true),
                    1 => (client.get(paused_node, &format!("{path}?max_staleness_ms=500")).await, false),
                    2 => (client.get(paused_node, &format!("{path}?consistency=linearizable")).await, false),
                    3 => (client.get(paused_node, &format!("{path}?consistency=lease")).await, false),
                    4 => (client.get(paused_node, &format!("{path}?min_index={index}")).await, false),
                    _ => (client.get_in(&token, paused_node, &path).await, false),
                }
            }
        }))
        .await
    });
    tokio::time::sleep(secs(5)).await;
    let slept = written.elapsed();
    cluster.resume(paused_node);
    let (mut old, mut consistency) = (0, 0);
    for (answer, may_be_old) in asked.await.unwrap() {
        let answer = answer.expect("the resumed node answers");
        match answer.status {
            200 => consistency += 1,
            503 => {}
            404 if may_be_old => {
                let said: u128 = answer.header("X-Ciro-Staleness-Ms").parse().expect("a staleness");
                assert!(
                    said >= slept.as_millis(),
                    "reported as {said} ms old, but a write from {slept:?} ago is missing: {answer:?}"
                );
                old += 1;
            }
            _ => panic!("older than requested: {answer:?}"),
        }
    }
    println!("of 60 answers, {consistency} were up to date, and {old} were old and reported that");
    assert!(old + consistency > 0, "no read was served");
    until(secs(10), "the resumed node has caught up", async || {
        let answer = cluster.client.get(paused_node, &format!("/jobs/{id}?max_staleness_ms=500")).await?;
        (answer.status == 200).then_some(())
    })
    .await;
    cluster.add_worker();
    cluster.finish().await;
}

/// Like etcd #20418, and the same with a lease that expired while the leader was paused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_resumed_leader_serves_no_stale_linearizable_read"]
async fn a_resumed_leader_does_not_claim_to_lead() {
    let mut cluster = Cluster::start_with(3, 0, &[("CIRO__API__LEASE_READS", "true")]).await;
    let old = cluster.leader().await;
    let name = cluster.nodes[old].id.clone();
    let term = |answer: &Answer| answer.header("X-Ciro-Term").parse::<u64>().expect("a term");
    let leased = cluster.client.get(old, "/status?consistency=lease").await.expect("the leader answers");
    assert_eq!(leased.status, 200, "{leased:?}");
    cluster.pause(old);
    let new = cluster.leader().await;
    assert_ne!(new, old);
    let now = term(&cluster.client.get(new, "/health/live").await.expect("the leader answers"));
    assert!(now > term(&leased), "two leaders in term {now}");
    let mut session = Session::new(&cluster.client);
    let id = session.write(new).await;
    let written = clock::instant();

    let (client, path) = (cluster.client.clone(), format!("/jobs/{id}"));
    let asked = cluster.tasks.spawn("ask", async move {
        join_all((0..40).map(|turn| {
            let (client, path) = (client.clone(), path.clone());
            async move {
                match turn % 4 {
                    0 => (client.get(old, &format!("{path}?consistency=lease")).await, false),
                    1 => (client.get(old, &format!("{path}?consistency=linearizable")).await, false),
                    2 => (client.get(old, &path).await, true),
                    _ => (client.get(old, "/health/live").await, true),
                }
            }
        }))
        .await
    });
    tokio::time::sleep(secs(4)).await;
    let slept = written.elapsed();
    cluster.resume(old);
    for (answer, may_be_old) in asked.await.unwrap() {
        let answer = answer.expect("the resumed node answers");
        // Until the node has caught up with another leader, it can not know how old its state is, and sends no header.
        let staleness: u128 = answer.header("X-Ciro-Staleness-Ms").parse().unwrap_or(u128::MAX);
        let claims = answer.header("X-Ciro-Role") == "leader" || answer.header("X-Ciro-Leader") == name;
        let owns_up = staleness >= slept.as_millis();
        assert!(owns_up || !claims, "the old leader claims to lead: {answer:?}");
        assert!(owns_up || term(&answer) >= now, "an old term is reported as current: {answer:?}");
        match answer.status {
            200 | 503 => {}
            404 if may_be_old => assert!(owns_up, "an old state is reported as fresh: {answer:?}"),
            _ => panic!("a stale read: {answer:?}"),
        }
    }
    until(secs(10), "the old leader reports the current term and the age of its state", async || {
        let answer = cluster.client.get(old, "/health/live").await?;
        let staleness = answer.header("X-Ciro-Staleness-Ms").parse::<u128>();
        (term(&answer) >= now && staleness.is_ok_and(|staleness| staleness < slept.as_millis())).then_some(())
    })
    .await;
    cluster.add_worker();
    cluster.finish().await;
}
