//! A job that is submitted again from its submission has the same specification.

use ciro_domain::money::chain::{Confirmation, Policy};
use ciro_domain::trust::check::CheckOf;
use ciro_domain::{Digest, PeerId, Price};
use proptest::prelude::{Just, Strategy, any};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::json;
use utoipa::PartialSchema;

use super::*;
use crate::{Callbacks, SubmissionLimits, spec_file};

const JOBS: usize = 200;

/// The fields that the submission of a job lacks.
const LEFT_OUT: [&str; 4] = ["payload", "secrets", "callback_url", "confirms_fetch"];

/// A cluster that settles jobs by default, so that a lost `settlement` changes the job.
const LIMITS: SubmissionLimits = SubmissionLimits {
    inline_bytes: 100,
    settlement: Some(settlement::Defaults {
        policy: Some(Policy::SettleLater),
        confirmation: Confirmation::AcceptedL2,
        max_price: Some(Price(7)),
        max_escrow: None,
        payer: None,
    }),
    callbacks: Some(Callbacks { allow_private: false }),
};

/// Random values from a fixed seed.
struct Random(TestRunner);

impl Random {
    fn value<S: Strategy>(&mut self, strategy: S) -> S::Value {
        strategy.new_tree(&mut self.0).unwrap().current()
    }

    fn flag(&mut self) -> bool {
        self.value(any::<bool>())
    }

    fn one_of<const N: usize>(&mut self, values: [Value; N]) -> Value {
        values[self.value(0..N)].clone()
    }

    fn digest(&mut self) -> String {
        hex::encode(self.value(any::<[u8; 32]>()))
    }

    /// One of a few jobs, so that a parent may be named in several fields.
    fn job(&mut self) -> String {
        JobId([self.value(1..5_u8); 16]).to_string()
    }

    fn upload(&mut self, name: &str, unpack: bool) -> Value {
        json!({"name": name, "sha256": self.digest(), "size": self.value(0..1_u64 << 40), "unpack": unpack})
    }
}

fn market_options(random: &mut Random) -> Value {
    let worker = |byte| PeerId([byte; 32]).to_string();
    json!({
        "priority": random.value(1..=10),
        "max_price": random.value(1_000..10_u128.pow(37)).to_string(),
        "price_escalation": {"start": "10", "step": random.value("[1-9][0-9]{0,20}"), "every_secs": random.value(1..999)},
        "max_price_factor": random.one_of([json!(0), json!(1), json!(1.001), json!(2.34567), json!(1_000_000)]),
        "deadline": format!("2999-01-01T00:00:00.{:03}+02:00", random.value(0..1_000)),
        "timeout_secs": random.value(1..=604_800),
        "disconnect_grace_secs": random.value(0..3),
        "policy": random.one_of([json!("lowest_cost"), json!("best_match")]),
        "weights": {"price": random.value(1..=100), "time": 2, "reputation": 3, "load": 0, "distance": 5},
        "redundancy": random.value(1..=5),
        "metered": random.flag(),
        "client_address": random.value("0x[0-9a-fA-F]{1,60}"),
        "settlement": random.one_of([
            json!("none"),
            json!("register_before_distribution"),
            json!({"confirmation": "accepted_l1"}),
        ]),
        "retry": {
            "max_attempts": random.value(1..=100), "initial_delay_ms": random.value(0..3),
            "multiplier": random.value(1.0..100.0), "max_delay_ms": random.value(0..86_400_000),
            "exit_is_final": random.flag(),
        },
        "requirements": {
            "min_cpu_cores": random.value(0..3), "min_ram_gb": random.value(0.0..1e6),
            "min_gpu_memory_gb": random.one_of([json!(0), json!(23.7)]), "required_frameworks": ["cuda "],
            "preferred_regions": ["eu", "SE"], "max_network_latency_ms": random.value(0..500),
            "max_worker_load": random.value(0.0..1.0), "min_reputation": random.value(0..=1_000),
            "workers": random.one_of([
                json!(null),
                json!({"trusted": true}),
                json!({"only": [worker(2), worker(1)], "except": [worker(3)]}),
            ]),
        },
    })
}

fn work_options(random: &mut Random) -> Value {
    let by_digest = format!("ghcr.io/acme/train@sha256:{}", random.digest());
    let gpu_model = random.one_of([json!(null), json!(" H100")]);
    json!({
        "name": random.value("[a-zé /]{1,20}"),
        "tags": [random.value("[a-z, ]{1,9}"), "b"],
        "env": {"EMPTY": "", "NUMBER": 5, "TEXT": random.value("[a-z\n#/\"]{0,9}")},
        "secrets": {"KEY": "hunter2"},
        "callback_url": "https://example.org/hunter2",
        "image": random.one_of([json!("python"), json!(by_digest)]),
        "args": ["train", "", random.value("[a-z \n]{0,9}")],
        "workdir": "/app",
        "outputs": random.flag(),
        "image_defaults": random.flag(),
        "entrypoint": random.one_of([json!(""), json!("sh")]),
        "resources": {
            "cpus": random.value(0.01..65_536.0), "ram_mb": random.value(16..1 << 30), "gpus": random.value(0..3),
            "gpu_model": gpu_model, "min_cuda": "12.10", "min_compute_capability": "8", "accept_undeclared": true,
        },
        "check": {
            "max_wrong": random.value(0.0..1.0), "budget": random.value(0.0..1.0), "hold_secs": random.value(1..999),
            "deliver_unchecked": random.flag(),
            "type": random.one_of([json!(null), json!("judge")]), "args": random.one_of([json!([]), json!(["judge"])]),
        },
        "save_every_secs": random.value(1..999),
        "save_grace_secs": random.value(1..999),
        "resume_from": {"sha256": random.digest(), "size": random.value(0..999)},
        "resumable": random.flag(),
        "preemptible": random.flag(),
        "ssh": random.one_of([json!("allowed"), json!("required")]),
        "run": {"project": random.value("[a-zé /]{1,20}"), "command": random.value("[a-z \n]{1,20}")},
        "confirms_fetch": random.flag(),
        "sweep": {"name": random.value("[a-zé]{1,20}"), "values": [[random.value("[a-z]{1,5}=[a-zé ]{0,9}")]]},
        "starts_from": "00000000-0000-0000-0000-000000000001",
        "idle_timeout_secs": random.value(1..999),
        "sandbox": {"directories": [random.value("/[a-zé ]{1,9}")], "fresh_cache": random.flag()},
        "keep_warm_secs": random.value(1..999),
        "map": random.value("[a-zé /]{1,20}"),
        "map_size": {"calls": random.value(1..999), "per_job": random.value(1..9)},
        "stages": [{"tag": "a, b", "revision": random.value(0..999), "members": random.digest()}],
        "model": "llama3:8b",
        "model_limits": {"input_tokens": random.value(0..999), "output_tokens": 7, "queue_secs": random.value(1..99)},
        "model_path": random.one_of([json!("/v1/embeddings"), json!("/v1/completions")]),
    })
}

fn file_options(random: &mut Random) -> Value {
    json!({
        "after": [random.job(), random.job()],
        "allow_failed_parents": random.flag(),
        "shared": [random.upload("model/part-1.bin", false), random.upload("model", true),
            {"name": "data", "uri": "https://a.example/d", "sha256": "ab".repeat(32), "size": 1}],
        "files": [
            {"name": "parts", "outputs_of": [random.job(), random.job()]},
            random.upload("data", false),
            {"name": "first", "output_of": random.job()},
            {"name": "none", "outputs_of": []},
            random.upload(".", true),
        ],
    })
}

/// A job with one of the kinds of input, and most of the options that go together in a random order.
fn random_job(random: &mut Random) -> Value {
    let inputs = [
        json!({"payload": "aGk="}),
        json!({"input": {"uri": "https://example.org/a?b=c", "sha256": random.digest(), "size": 5}}),
        json!({"input": {"uri": "ciro:", "sha256": random.digest(), "size": 0}}),
        json!({"input_of": random.job()}),
    ];
    let mut job = random.one_of(inputs);
    job["type"] = random.one_of([json!("work"), json!("model")]);
    let groups = [market_options(random), work_options(random), file_options(random)];
    let options: Vec<_> = groups.iter().flat_map(|group| group.as_object().unwrap().clone()).collect();
    for (field, value) in random.value(Just(options).prop_shuffle()) {
        let mut larger = job.clone();
        larger[field] = value;
        if random.value(0..8) > 0 && validate(&larger).is_ok() {
            job = larger;
        }
    }
    job
}

fn validate(job: &Value) -> Result<JobSpec, String> {
    let submission: Submission = serde_json::from_value(job.clone()).unwrap();
    submission.check(LIMITS).map(|valid| valid.spec).map_err(|error| error.detail)
}

#[test]
fn a_job_with_any_options_is_the_same_when_it_is_submitted_again() {
    let mut random = Random(TestRunner::deterministic());
    let schema = serde_json::to_value(Submission::schema()).unwrap();
    let mut untried = schema["properties"].as_object().unwrap().clone();
    for _ in 0..JOBS {
        let job = random_job(&mut random);
        let spec = validate(&job).unwrap();
        let text = Submission::of(&spec).to_json().to_string();
        let mut again = Value::Object(spec_file::parse(text.as_bytes()).unwrap());
        for field in LEFT_OUT {
            assert_eq!(again.get(field), None, "{text}");
            again[field] = job[field].clone();
        }
        assert_eq!(validate(&again), Ok(spec), "{job}\n{text}");
        untried.retain(|field, _| job.get(field).is_none());
    }
    assert!(untried.is_empty(), "no generated job has {:?}", untried.keys().collect::<Vec<_>>());
}

#[test]
fn what_the_cluster_has_added_to_a_job_is_left_out() {
    let parent = JobId([1; 16]);
    let submitted = validate(&json!({"type": "work", "input_of": parent.to_string()})).unwrap();
    let held = FileRef { sha256: Digest::of(b"held"), size: 4 };
    let mut released = submitted.clone();
    released.input.sha256 = Digest::of(b"the parent's output");
    released.input.size = 19;
    released.set_extension(JobExtension::Released(Box::default()));
    released.set_extension(JobExtension::SecretsFile(held));
    let check_of = CheckOf { job: parent, lot: 1, claimed: Some(held), repeats: None };
    released.set_extension(JobExtension::CheckOf(check_of.into()));
    assert_eq!(Submission::of(&released).to_json(), Submission::of(&submitted).to_json());
}

#[test]
fn secrets_are_never_written() {
    let submission = Submission::from_json(br#"{"type": "work", "secrets": {"KEY": "hunter2"}}"#).unwrap();
    assert_eq!(submission.to_json(), json!({"type": "work"}));
}
