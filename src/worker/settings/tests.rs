//! The configuration as a whole: its example, and the values that it refuses.

use ciro_base::layers::{Origin, Setting};
use toml::Value;

use super::*;

const PEER: &str = "12D3KooWAbcLAWuXmArdBZJkAMBKhsKPv8LbgmJd7Ey7a5yyf3pc";

fn check(flags: Vec<(&'static str, Value)>) -> Result<Settings, String> {
    let peer = PeerId([9; 32]);
    let address = format!("/ip4/127.0.0.1/tcp/4001/p2p/{peer}");
    let mut all = vec![("network.coordinators", Value::Array(vec![Value::String(address)]))];
    all.extend(flags);
    let flags = all.into_iter().map(|(key, value)| Setting::new(key, value, Origin::Flag("--flag".into()))).collect();
    let layered = Layered::read(None, [], flags).map_err(|error| error.to_string())?;
    Settings::check(&layered).map_err(|error| error.to_string())
}

fn text(value: &str) -> Value {
    Value::String(value.to_owned())
}

#[test]
fn the_example_works_with_only_a_coordinator_added() {
    let settings = check(vec![]).unwrap();
    assert_eq!(settings.coordinators[0].0, PeerId([9; 32]));
    assert_eq!(settings.capabilities.cpu_cores, machine::cores());
    assert_eq!(settings.capabilities.max_parallel_jobs, machine::cores());
    assert!(settings.capabilities.ram_mb > 0);
    assert!(matches!(settings.job_type_configs["sha256"].action, Action::Command(_)));
}

#[test]
fn capabilities_may_be_configured_lower_than_detected_but_not_higher() {
    let less = check(vec![("capabilities.ram_mb", Value::Integer(64))]).unwrap();
    assert_eq!(less.capabilities.ram_mb, 64);
    let more = check(vec![("capabilities.cpu_cores", Value::Integer(100_000))]).unwrap();
    assert_eq!(more.capabilities.cpu_cores, machine::cores());
    assert!(more.all_warnings()[0].starts_with("capabilities.cpu_cores is 100000, but this machine has only "));
}

#[test]
fn an_address_on_ethereum_is_not_offered_for_pay() {
    let with = |digits| check(vec![("worker.payout_address", text(&format!("0x{}", "7".repeat(digits))))]).unwrap();
    assert_eq!(with(40).capabilities.payout_address, None);
    assert!(with(40).warnings.concat().contains("Ethereum") && with(62).capabilities.payout_address.is_some());
    assert_eq!([62, 63].map(|digits| with(digits).all_warnings().concat().contains("digits")), [true, false]);
}

#[test]
fn spaces_around_names_are_removed() {
    let list = Value::Array(vec![text("cuda ")]);
    let settings = check(vec![
        ("capabilities.frameworks", list),
        ("location.region", text(" eu-central")),
        ("network.name", text("Ciro ")),
    ]);
    let settings = settings.unwrap();
    assert_eq!((settings.location.region.as_str(), settings.network.as_str()), ("eu-central", "ciro"));
    assert_eq!(settings.capabilities.frameworks, ["cuda"]);
}

#[test]
fn invalid_values_are_refused_with_their_key() {
    let jobs = |job: &str| ("jobs.mine", Value::Table(job.parse().unwrap()));
    let cases = [
        (("network.coordinators", Value::Array(vec![])), "the list is empty"),
        (("network.coordinators", Value::Array(vec![text("/ip4/127.0.0.1/tcp/1")])), "not a coordinator's address"),
        (
            ("network.coordinators", Value::Array(vec![text(&format!("{PEER}/p2p/{PEER}"))])),
            "not a coordinator's address",
        ),
        (("network.name", text("no_such")), "letters, digits and hyphens"),
        (("worker.payout_address", text("me")), "expected an account on Starknet"),
        (("worker.payout_address", text("0x0")), "payments to account 0x0 would be lost"),
        (("network.name", text(&"n".repeat(33))), "1 to 32"),
        (("worker.data_dir", text("~/ciro")), "only a shell"),
        (("worker.data_dir", text("/var/lib/ciro\r")), "Windows"),
        (("jobs.two-words", Value::Table("builtin = \"noop\"".parse().unwrap())), "is not a job type"),
        (("jobs.2d", Value::Table("builtin = \"noop\"".parse().unwrap())), "is not a job type"),
        (("capabilities.gpu_model", text(&"x".repeat(257))), "257 bytes"),
        (("location.region", text(&"x".repeat(257))), "257 bytes"),
        (jobs("builtin = \"noop\"\nmax_input_bytes = 1048576"), "not between 0 and 1024000"),
        (("worker.heartbeat_ms", Value::Integer(1)), "not between 100 and 2000"),
        (("location.latitude", Value::Float(91.0)), "not between -90 and 90"),
        (("price.by_type.unknown", text("1")), "there is no section"),
        (jobs("command = [\"no-such-program\"]"), "was not found"),
        (("wasm.max_memory_mb", Value::Integer(0)), "not between 1 and 4096"),
        (("price.busy_percent", Value::Integer(10_001)), "not between 0 and 10000"),
        (("limits.refused_clients", Value::Array(vec![text("me")])), "0x and hex digits"),
        (("bidding.command", Value::Array(vec![text("no-such-program")])), "was not found"),
        (("bidding.timeout_ms", Value::Integer(0)), "not between 10 and 10000"),
        (jobs("http = { url = \"file:///etc/passwd\" }"), "not an http:// or https:// URL"),
        (jobs("builtin = \"noop\"\ncommand = [\"true\"]"), "expected either"),
        (jobs("command = [\"true\"]\nnetwork = true"), "only a type with images"),
        (("containers.max_processes", Value::Integer(1)), "not between 8 and"),
        (jobs(""), "expected either"),
        (jobs("builtin = \"noop\"\nmax_output_bytes = 99999999999"), "not between"),
        (("inputs.schemes", Value::Array(vec![text("ftp")])), "is not supported"),
        (("inputs.schemes", Value::Array(vec![text("file")])), "at least one directory"),
        (("inputs.file_roots", Value::Array(vec![text("/tmp")])), "has no effect"),
        (("inputs.cache_bytes", Value::Integer(1)), "not between 104857600 and"),
        (("outputs.inline_bytes", Value::Integer(524_289)), "not between 0 and 524288"),
        (("outputs.keep_hours", Value::Integer(0)), "not between 1 and"),
    ];
    for ((key, value), expected) in cases {
        let error = check(vec![(key, value)]).unwrap_err();
        assert!(error.starts_with("--flag: ") || error.contains(": jobs."), "{error}");
        assert!(error.contains(expected), "{error}");
    }
}
