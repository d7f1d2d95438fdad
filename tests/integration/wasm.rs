//! WebAssembly modules from clients, and commands with limits, which the worker runs through its own program.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ciro_base::clock;
use ciro_base::wire::wasm::{Call, Module};
use ciro_blobs::blob_store::BlobStore;
use ciro_domain::{Digest, JobId};
use ciro_worker::executor::{
    Action, Attempt, AttemptResult, Executor, Failure, InputSource, JobTypeConfig, Program, Reference, WasmLimits,
    Workspace,
};
use ciro_worker::programs::rlimits::Args;
use ciro_worker::programs::wasm::module_cache::ModuleCache;
use tokio::sync::oneshot;

const MEMORY: u64 = 16 << 20;

fn executor(directory: &Path, fuel: u64) -> Executor {
    let sandbox = WasmLimits {
        runner: PathBuf::from(env!("CARGO_BIN_EXE_ciro-worker")),
        memory_bytes: MEMORY,
        fuel,
        modules: ModuleCache::new(directory.join("modules"), 1 << 20),
    };
    let recipe = JobTypeConfig {
        action: Action::Wasm(sandbox),
        max_input_bytes: 1 << 20,
        max_output_bytes: 10_000,
        max_stored_output_bytes: 0,
    };
    let (workspace, _) = Workspace::open(&directory.join("work")).unwrap();
    Executor::new(BTreeMap::from([("wasm".to_owned(), recipe)]), workspace)
}

fn work(payload: Bytes) -> Attempt {
    Attempt {
        trace: None,
        key: (JobId([7; 16]), 1),
        kind: "wasm".to_owned(),
        input_sha256: Some(Digest::of(&payload)),
        input: payload,
        input_source: InputSource::Inline,
        input_file: None,
        timeout: Duration::from_secs(20),
        log: Default::default(),
        extras: Default::default(),
    }
}

fn call(text: &str, input: &[u8]) -> Bytes {
    let module = Bytes::from(wat::parse_str(text).unwrap());
    Call { module: Module::Inline(module), input: Bytes::copy_from_slice(input) }.encode().unwrap()
}

async fn run(executor: &Executor, work: &Attempt) -> AttemptResult {
    let (_stop, stopped) = oneshot::channel();
    executor.run(work, stopped).await
}

async fn failure(payload: Bytes, fuel: u64) -> Failure {
    let directory = tempfile::tempdir().unwrap();
    match run(&executor(directory.path(), fuel), &work(payload)).await {
        AttemptResult::Failed(failure) => failure,
        other => panic!("no failure: {other:?}"),
    }
}

fn main(imports: &str, body: &str) -> String {
    format!(r#"(module {imports} (memory (export "memory") 2) (func (export "_start") {body}))"#)
}

const WRITE: &str =
    r#"(import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))"#;

const ECHO: &str = include_str!("../echo.wat");

#[tokio::test]
async fn a_stored_module_can_be_named_by_its_digest() {
    let directory = tempfile::tempdir().unwrap();
    let executor = executor(directory.path(), 1 << 30);
    let input = vec![b'x'; 5_000];
    let named = Module::Known(Digest::of(&wat::parse_str(ECHO).unwrap()));
    let named = Call { module: named, input: Bytes::from(input.clone()) }.encode().unwrap();
    let AttemptResult::Failed(unknown) = run(&executor, &work(named.clone())).await else {
        panic!("the module is not stored yet")
    };
    assert_eq!(
        (unknown.code, unknown.retryable, format!("{:?}", unknown.scope).as_str()),
        ("module_unknown", true, "Job")
    );
    assert!(!executor.has_module(&work(named.clone())) && executor.has_module(&work(call(ECHO, &input))));
    for payload in [call(ECHO, &input), named.clone()] {
        let ended = run(&executor, &work(payload)).await;
        assert_eq!(ended, AttemptResult::Output { bytes: Bytes::from(input.clone()), exit_code: 0 });
        assert!(executor.has_module(&work(named.clone())));
    }
    assert_eq!(std::fs::read_dir(directory.path().join("work")).unwrap().count(), 0);
}

#[tokio::test]
async fn a_module_gets_only_its_input_from_a_downloaded_payload() {
    let directory = tempfile::tempdir().unwrap();
    let executor = executor(directory.path(), 1 << 30);
    let payload = call(ECHO, b"only this");
    let store = BlobStore::open(&directory.path().join("inputs"), 1 << 20, Duration::from_secs(60)).unwrap();
    let mut draft = store.draft().await.unwrap();
    draft.write(&payload).await.unwrap();
    let (digest, size) = draft.keep().await.unwrap();
    let input_file = store.pin(&digest).map(Arc::new);
    let reference = Reference { uri: "https://example.org/call".to_owned(), size };
    let ended =
        run(&executor, &Attempt { input_source: InputSource::Fetched(reference), input_file, ..work(payload) }).await;
    assert_eq!(ended, AttemptResult::Output { bytes: Bytes::from_static(b"only this"), exit_code: 0 });
}

#[tokio::test]
async fn a_memory_bomb_takes_no_more_than_its_limit() {
    let bomb = main("", "(loop $more (drop (memory.grow (i32.const 16))) (br $more))");
    let failed = failure(call(&bomb, b""), 1 << 40).await;
    assert_eq!((failed.code, failed.retryable, failed.exit_code), ("wasm_out_of_memory", false, 0));
}

#[tokio::test]
async fn an_endless_loop_ends_with_its_fuel_or_its_time() {
    let endless = call(&main("", "(loop $more (br $more))"), b"");
    let failed = failure(endless.clone(), 10_000_000).await;
    assert_eq!((failed.code, failed.retryable), ("wasm_out_of_fuel", false));
    let directory = tempfile::tempdir().unwrap();
    let start = clock::instant();
    let slow = Attempt { timeout: Duration::from_secs(1), ..work(endless) };
    let AttemptResult::Failed(failed) = run(&executor(directory.path(), 1 << 60), &slow).await else {
        panic!("the endless loop ended")
    };
    assert_eq!(failed.code, "timeout");
    assert!(start.elapsed() < Duration::from_secs(8), "took {:?}", start.elapsed());
}

#[tokio::test]
async fn output_above_the_limit_ends_the_module() {
    let flood = main(
        WRITE,
        "(i32.store (i32.const 4) (i32.const 60000))
         (loop $more (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))) (br $more))",
    );
    let failed = failure(call(&flood, b""), 1 << 40).await;
    assert_eq!((failed.code, failed.retryable), ("output_too_large", false));
}

#[tokio::test]
async fn the_report_of_a_trap_contains_the_error_output() {
    let text = format!(
        r#"(module {WRITE} (memory (export "memory") 1) (data (i32.const 64) "the reason\n")
           (func (export "_start") (i32.store (i32.const 0) (i32.const 64)) (i32.store (i32.const 4) (i32.const 11))
             (drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 8))) unreachable))"#
    );
    let failed = failure(call(&text, b""), 1 << 30).await;
    assert_eq!((failed.code, failed.retryable), ("wasm_trap", false));
    assert!(failed.detail.starts_with("the reason\n") && failed.detail.contains("unreachable"), "{}", failed.detail);
}

#[tokio::test]
async fn an_invalid_module_is_refused_and_not_stored() {
    let failed = failure(Bytes::from_static(b"#!/bin/sh\nid\n"), 1).await;
    assert_eq!((failed.code, failed.retryable), ("wasm_payload", false));
    let directory = tempfile::tempdir().unwrap();
    let broken = Call { module: Module::Inline(Bytes::from_static(b"no module")), input: Bytes::new() };
    let executor = executor(directory.path(), 1_000);
    let AttemptResult::Failed(failed) = run(&executor, &work(broken.encode().unwrap())).await else {
        panic!("an invalid module ran")
    };
    assert_eq!((failed.code, failed.retryable), ("wasm_invalid", false));
    assert!(!directory.path().join("modules").exists());
}

/// The outcome of a shell script with these limits.
async fn limited(limits: Args, script: &str) -> AttemptResult {
    limited_by(limits, "/bin/sh", script).await
}

async fn limited_by(limits: Args, shell: &str, script: &str) -> AttemptResult {
    let directory = tempfile::tempdir().unwrap();
    let arguments = limits.wrap(Path::new(shell), &["-c".to_owned(), script.to_owned()]);
    let program = Program {
        has_checkpoints: false,
        keeps_warm: false,
        sandbox: None,
        path: PathBuf::from(env!("CARGO_BIN_EXE_ciro-worker")),
        arguments,
        environment: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        permanent_exit_codes: vec![],
        stop_grace: Program::STOP_GRACE,
        client: Default::default(),
    };
    let recipe = JobTypeConfig {
        action: Action::Command(program),
        max_input_bytes: 100,
        max_output_bytes: 100_000,
        max_stored_output_bytes: 0,
    };
    let (workspace, _) = Workspace::open(&directory.path().join("work")).unwrap();
    let executor = Executor::new(BTreeMap::from([("wasm".to_owned(), recipe)]), workspace);
    run(&executor, &work(Bytes::from_static(b"input"))).await
}

#[tokio::test]
async fn limits_of_commands_are_enforced() {
    let none = Args::default();
    let echoed = limited(Args { cpu_secs: Some(5), ..none.clone() }, "cat; ulimit -t").await;
    assert_eq!(echoed, AttemptResult::Output { bytes: Bytes::from_static(b"input5\n"), exit_code: 0 });
    let empty = limited_by(Args { cpu_secs: Some(5), ..none.clone() }, "/bin/echo", "").await;
    assert_eq!(empty, AttemptResult::Output { bytes: Bytes::from_static(b"-c \n"), exit_code: 0 }, "an empty argument");
    let file = Args { file_bytes: Some(10_000), ..none.clone() };
    assert!(matches!(limited(file, "head -c 100000 /dev/zero > file").await, AttemptResult::Failed(_)));
    let memory = Args { memory_bytes: Some(64 << 20), ..none.clone() };
    let bomb = "head -c 200000000 /dev/zero | tail -c 150000000 | wc -c";
    let AttemptResult::Output { bytes, .. } = limited(memory, bomb).await else {
        panic!("the shell itself must stay below the limit")
    };
    assert_ne!(bytes.as_ref(), b"150000000\n", "tail used more memory than allowed");
    let AttemptResult::Failed(failed) = limited(Args { cpu_secs: Some(1), ..none }, "while :; do :; done").await else {
        panic!("the endless loop ended")
    };
    assert_eq!(failed.code, "signal");
}

#[tokio::test]
async fn a_missing_program_is_distinguished_from_a_failing_one() {
    let limits = Args { cpu_secs: Some(5), token: 7_777, ..Args::default() };
    let AttemptResult::Failed(missing) = limited_by(limits.clone(), "/nonexistent/program", "").await else {
        panic!("a missing program ran")
    };
    assert_eq!((missing.code, missing.retryable, format!("{:?}", missing.scope).as_str()), ("spawn", true, "JobType"));
    assert!(missing.detail.starts_with("run /nonexistent/program: "), "{}", missing.detail);

    let pretends = "echo 'run /bin/sh: No such file or directory' >&2; exit 126";
    let AttemptResult::Failed(own) = limited(limits, pretends).await else { panic!("the script must fail") };
    assert_eq!((own.code, own.exit_code, format!("{:?}", own.scope).as_str()), ("exit_code", 126, "Job"));
}
