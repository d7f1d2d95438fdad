//! Preemption of real processes, by a scripted leader.

use bytes::Bytes;
use ciro_base::wire::proto::job::v1::Resources;
use ciro_base::wire::proto::mesh::v1::{Assignment, OpenJob, Preempt, PreemptReply};

use super::coordinator::{Key, SaveTemper, assignment};
use super::*;
use crate::bids::bid_hook::Rule;

/// Writes each step that the test puts into the file `step`, and a last one on SIGTERM.
const TRAINING: &str = r#"trap 'echo sigterm >outputs/model; exit 143' TERM
    while :; do
        if [ -s "$DIR/step" ]; then mv "$DIR/step" outputs/model; fi
        touch "$DIR/runs"; sleep 0.02
    done"#;

const FIRST: Key = (ciro_domain::JobId([1; 16]), 1);
const SECOND: Key = (ciro_domain::JobId([2; 16]), 1);

struct Lab {
    story: Story,
    leader: Coordinator,
    worker: Worker,
}

impl Lab {
    /// Starts a worker with two slots and two CPUs.
    async fn start(change: impl FnOnce(&mut Settings)) -> Self {
        let (story, leader) = (Story::new(), Coordinator::start(1).await);
        let mut settings = settings(&story.directory, &[&leader]);
        settings.capabilities.cpu_cores = 2;
        let Action::Command(program) = &mut settings.job_type_configs.get_mut(SCRIPT).unwrap().action else { panic!() };
        program.has_checkpoints = true;
        program.arguments = ["-s", "{outputs}"].map(str::to_owned).into();
        change(&mut settings);
        let worker = Worker::start_with(settings, &story.tasks);
        leader.await_connection(worker.id).await;
        Self { story, leader, worker }
    }

    fn directory(&self, key: Key) -> PathBuf {
        self.story.directory.path().join(format!("test-{}", key.0))
    }

    /// Starts a training with one CPU, whose own saves are `save_every_secs` apart.
    async fn train(&self, key: Key, save_every_secs: u32) {
        let directory = self.directory(key);
        std::fs::create_dir(&directory).unwrap();
        let script = format!("DIR={}; cd \"$1/..\"\n{TRAINING}", directory.display());
        let resources = Some(cpus(1));
        let work = Assignment {
            save_every_secs,
            takes_small_parts: true,
            file_max_bytes: 1 << 20,
            resources,
            ..assignment(SCRIPT, key, &script, 60_000)
        };
        assert!(self.leader.assign_as(self.worker.id, work).await[0].accepted);
        self.assert_runs(key).await;
    }

    async fn assert_runs(&self, key: Key) {
        let sign = self.directory(key).join("runs");
        let _ = std::fs::remove_file(&sign);
        coordinator::until(|| sign.exists(), "the training does not run").await;
    }

    async fn take_step(&self, key: Key, step: &str) {
        let path = self.directory(key).join("step");
        std::fs::write(&path, step).unwrap();
        coordinator::until(|| !path.exists(), "the training takes no step").await;
        self.assert_runs(key).await;
    }

    async fn send(&self, waiting: OpenJob, keys: &[Key], is_order: bool) -> PreemptReply {
        let attempts = keys.iter().map(|key| wire::attempt_ref(key.0, key.1)).collect();
        self.leader.preempt(self.worker.id, Preempt { waiting: Some(waiting), attempts, is_order }).await.unwrap()
    }

    /// Repeats an order until `is_done` holds, and returns the last reply.
    async fn order_until(&self, cpus: u64, keys: &[Key], is_done: impl Fn(&PreemptReply) -> bool) -> PreemptReply {
        for _ in 0..1_000 {
            let reply = self.send(waiting(cpus), keys, true).await;
            if is_done(&reply) {
                return reply;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the order has had no effect");
    }
}

fn cpus(count: u64) -> Resources {
    Resources { millicpus: count * 1_000, ..Resources::default() }
}

fn waiting(count: u64) -> OpenJob {
    OpenJob {
        id: Bytes::from_static(&[9; 16]),
        r#type: SCRIPT.to_owned(),
        attempt: 1,
        any_price: true,
        timeout_secs: 60,
        resources: Some(cpus(count)),
        ..OpenJob::default()
    }
}

/// The price of the bid, or the code of the refusal.
fn answer(reply: PreemptReply) -> String {
    match (reply.bid, reply.refusal) {
        (Some(bid), None) => wire::price_from_bytes(&bid.price).unwrap().to_string(),
        (None, Some(refusal)) => refusal.code,
        other => panic!("neither a bid nor a refusal: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_worker_says_what_it_would_bid_without_some_attempts_and_stops_none() {
    let lab = Lab::start(|_| {}).await;
    lab.train(FIRST, 3_600).await;
    lab.train(SECOND, 0).await;
    lab.take_step(FIRST, "step 1").await;
    let cheap = OpenJob { any_price: false, max_price: wire::price_to_bytes(Price(6)), ..waiting(1) };
    let slow = OpenJob { timeout_secs: 101, ..waiting(1) };
    let unreserved = OpenJob { resources: None, ..waiting(1) };
    let started = OpenJob { id: Bytes::copy_from_slice(&SECOND.0.0), ..waiting(1) };
    assert_eq!(answer(lab.send(waiting(1), &[FIRST, attempt(7, 1)], false).await), "7");
    for is_order in [false, true] {
        for (job, keys, refusal) in [
            (&waiting(2), &[FIRST, FIRST][..], "busy"),
            (&unreserved, &[attempt(7, 1)], "busy"),
            (&started, &[FIRST], "busy"),
            (&waiting(3), &[FIRST], "requirements"),
            (&waiting(2), &[FIRST, SECOND], "no_checkpoints"),
            (&cheap, &[FIRST], "too_expensive"),
            (&slow, &[FIRST], "timeout"),
        ] {
            assert_eq!(answer(lab.send(job.clone(), keys, is_order).await), refusal);
        }
    }
    assert!(lab.leader.preempt(lab.worker.id, Preempt::default()).await.is_err(), "the request names no job");
    lab.assert_runs(FIRST).await;
    assert!(lab.leader.stored(FIRST).is_empty());
    lab.worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bid_hook_decides_whether_room_is_made_and_at_what_price() {
    let script = format!(
        r#"grep -q '"cpus":1.0' && echo '{{"bids":[{{"id":"{}","price":12}}]}}' || echo '{{"bids":[]}}'"#,
        ciro_domain::JobId([9; 16])
    );
    let rule = Rule {
        path: "/bin/sh".into(),
        arguments: vec!["-c".to_owned(), script],
        environment: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        limit: Duration::from_secs(1),
        parallel: 1,
    };
    let lab = Lab::start(|settings| settings.bid_rule = Some(rule)).await;
    lab.train(FIRST, 3_600).await;
    // On a busy machine the hook can be late.
    assert_eq!(answer(lab.order_until(1, &[], |reply| reply.bid.is_some()).await), "12");
    assert_eq!(answer(lab.send(waiting(2), &[FIRST], true).await), "bid_hook");
    lab.worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempts_are_handed_back_only_when_all_are_saved() {
    let mut lab = Lab::start(|_| {}).await;
    let both = [FIRST, SECOND];
    lab.train(FIRST, 3_600).await;
    // The second training has empty outputs, because it writes only on SIGTERM.
    lab.train(SECOND, 3_600).await;
    lab.take_step(FIRST, "step 1").await;
    lab.leader.set_save_temper(FIRST, SaveTemper::Copying);
    let reply = lab.order_until(2, &both, |_| lab.leader.save_requests(FIRST) > 1).await;
    assert!(reply.bid.is_some() && reply.unsaved.is_empty(), "{reply:?}");
    lab.take_step(FIRST, "step 2").await;
    lab.assert_runs(SECOND).await;

    lab.leader.set_save_temper(FIRST, SaveTemper::Storing);
    lab.order_until(2, &both, |_| both.iter().all(|key| lab.leader.has_accepted(*key))).await;
    assert_eq!(lab.leader.stored(FIRST), ["step 1", "step 2", "sigterm"]);
    assert_eq!(lab.leader.stored(SECOND), ["sigterm"]);
    let Heard::Report(_, report) = lab.leader.hear(|heard| matches!(heard, Heard::Report(..))).await else { panic!() };
    assert_eq!(failure_code(&report), ("worker_stopping", true));
    for key in both {
        let log = lab.leader.log(lab.worker.id, key).await;
        assert_eq!(log.matches("preempted to make room for another job").count(), 1, "{log}");
    }
    assert_eq!(answer(lab.send(waiting(2), &both, true).await), "7", "a late order finds the attempts gone");
    lab.worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_whose_cluster_would_refuse_its_checkpoints_takes_no_job_with_them() {
    let lab = Lab::start(|_| {}).await;
    let job = OpenJob {
        id: vec![1; 16].into(),
        r#type: SCRIPT.to_owned(),
        any_price: true,
        timeout_secs: 60,
        ..OpenJob::default()
    };
    let saving = OpenJob { save_every_secs: 60, ..job.clone() };
    assert_eq!(lab.leader.skip_code(lab.worker.id, saving.clone()).await, "");
    let work = Assignment { save_every_secs: 60, ..assignment(SCRIPT, FIRST, "true", 60_000) };
    assert_eq!(lab.leader.assign_as(lab.worker.id, work).await, [wire::refused(wire::NOT_READY)]);
    assert_eq!(lab.leader.skip_code(lab.worker.id, saving).await, "cluster_too_old");
    assert_eq!(lab.leader.skip_code(lab.worker.id, job).await, "");
    lab.worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn if_one_save_fails_all_attempts_continue() {
    let lab = Lab::start(|_| {}).await;
    let both = [FIRST, SECOND];
    for key in both {
        lab.train(key, 3_600).await;
        lab.take_step(key, "step 1").await;
    }
    lab.leader.set_save_temper(SECOND, SaveTemper::Refusing);
    lab.order_until(2, &both, |reply| !reply.unsaved.is_empty() && !lab.leader.stored(FIRST).is_empty()).await;
    let repeated = lab.send(waiting(2), &both, true).await;
    assert_eq!(repeated.unsaved, [wire::attempt_ref(SECOND.0, SECOND.1)], "a reply can be lost");
    assert_eq!(lab.leader.save_requests(SECOND), 1);
    lab.take_step(FIRST, "step 2").await;
    lab.take_step(SECOND, "step 2").await;

    // The next leader needs only the attempt that is saved.
    lab.order_until(1, &[FIRST], |_| lab.leader.has_accepted(FIRST)).await;
    assert_eq!(lab.leader.stored(FIRST), ["step 1", "step 2", "sigterm"]);
    lab.assert_runs(SECOND).await;
    lab.worker.stop().await;
}
