//! The leader is killed or paused at each critical moment of a transaction. The proxy holds a request or an answer to
//! keep the moment open.
//!
//! | the leader | how the moment is held | what the next leader finds |
//! |---|---|---|
//! | dies before the broadcast | the request is held, never forwarded | prepared, not on chain: sent unchanged |
//! | dies after the broadcast | the answer is held | included: it records that |
//! | dies after inclusion | the answer to the status request is held | included: it records that |
//! | is paused before the broadcast | the request is held until another one leads | included: the copy has no effect |

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use serde_json::json;

use crate::chain::checks;
use crate::chain::devnet::Devnet;
use crate::chain::fixture::{Fixture, Jobs};
use crate::chain::proxy::{Rule, SEND, STATUS};
use crate::harness::cluster::Cluster;
use crate::{secs, until};

const JOBS: usize = 20;
/// The most blocks from the start of a new leader until its predecessor's transaction is recorded and its own epoch is
/// on chain.
const RECOVERY_BLOCKS: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs starknet-devnet"]
async fn chain_transactions_take_effect_once_when_the_leader_dies() {
    let tasks = Tasks::new();
    let fixture = Fixture::open(Devnet::shared().await, &tasks).await;
    // A long timeout: a held request must not be given up and repeated before the leader is killed.
    let cluster = fixture.cluster_with(&[("REQUEST_TIMEOUT_MS", "20000")]).await;
    let mut table = Table { cluster, fixture, jobs: Jobs::default() };
    table.submit().await;
    table.settled().await;
    table.row("before the broadcast", Rule::hold_request(&[SEND]), None).await;
    table.row("after the broadcast", Rule::hold_answer(&[SEND]), None).await;
    table.row("after inclusion", Rule::hold_answer(&[SEND]), Some(Rule::hold_answer(STATUS))).await;
    table.paused_before_the_broadcast().await;
    let Table { cluster, fixture, jobs } = table;
    checks::check_all(&cluster.client, &fixture, &jobs).await;
    cluster.finish().await;
    tasks.cancel();
}

struct Table<'a> {
    cluster: Cluster,
    fixture: Fixture<'a>,
    jobs: Jobs,
}

impl Table<'_> {
    async fn submit(&mut self) {
        self.jobs.submit(&self.cluster.client, JOBS, &json!({})).await;
    }

    /// Waits until everything is settled.
    async fn settled(&mut self) {
        self.cluster.heal().await;
        self.jobs.ended(&self.cluster.client).await;
        let reported = checks::reported_jobs(&self.cluster.client).await;
        checks::settled(&self.fixture, &reported).await;
        checks::until_nothing_pending(&self.cluster.client).await;
    }

    /// Kills the leader when a request waits behind `rule`, or, if `then` is given, when the next one waits behind
    /// that.
    async fn row(&mut self, moment: &str, rule: Rule, then: Option<Rule>) {
        let leader = self.cluster.leader().await;
        let nonce = self.fixture.nonce().await;
        let mut gate = self.fixture.proxy.first(rule);
        self.submit().await;
        gate.reached(secs(20), &format!("the moment {moment}")).await;
        if let Some(then) = then {
            let next = self.fixture.proxy.first(then);
            gate.open();
            gate = next;
            gate.reached(secs(20), &format!("the moment {moment}")).await;
        }
        let used = self.fixture.nonce().await;
        assert_eq!(used > nonce, moment.starts_with("after"), "{moment}: nonces {nonce} and {used}");
        self.cluster.kill(leader);
        gate.shut();
        self.recovery(moment, used).await;
        self.settled().await;
    }

    /// Checks that the next leader's first transactions are the prepared one, if it was not included, and one that
    /// raises the epoch.
    async fn recovery(&mut self, moment: &str, used: u64) {
        // Read before there is a new leader, which may otherwise be done by then.
        let (epoch, head) = (self.fixture.epoch().await, self.fixture.devnet.head().await);
        let new = self.cluster.leader().await;
        let start = clock::instant();
        // More jobs, in case the prepared transaction settled all there were.
        self.submit().await;
        let raised = until(secs(30), "the new leader's epoch is on chain", async || {
            (self.fixture.epoch().await > epoch).then_some(())
        });
        raised.await;
        let blocks = checks::raised_at(&self.fixture, epoch + 1).await - head;
        println!(
            "{moment}: node {new} leads, nonce {used} is next, its epoch is on chain {blocks} blocks and {:?} later",
            start.elapsed()
        );
        assert!(blocks <= RECOVERY_BLOCKS, "{moment}: recovered after {blocks} blocks");
    }

    async fn paused_before_the_broadcast(&mut self) {
        let moment = "paused before the broadcast";
        let leader = self.cluster.leader().await;
        let gate = self.fixture.proxy.first(Rule::hold_request(&[SEND]));
        self.submit().await;
        gate.reached(secs(20), &format!("the moment {moment}")).await;
        self.cluster.pause(leader);
        let used = self.fixture.nonce().await;
        self.recovery(moment, used).await;
        // The held transaction arrives now, and then the old leader wakes.
        gate.open();
        self.cluster.resume(leader);
        self.settled().await;
    }
}
