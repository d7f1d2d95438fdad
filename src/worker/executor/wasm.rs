//! Runs a client's WebAssembly module in its own process, through [`crate::programs::wasm`].
//!
//! The payload contains module and input ([`ciro_base::wire::wasm`]). A module that could be started is cached, and later
//! jobs may name it by its digest.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use ciro_base::tasks::Tasks;
use ciro_base::wire::wasm::{Call, Module};
use tokio::sync::oneshot;

use super::output::Sink;
use super::process;
use super::program::Program;
use super::workspace::AttemptDir;
use super::{Attempt, AttemptResult, Failure};
use crate::attempts::running_attempts::Cause;
use crate::executor::FailureScope;
use crate::programs::wasm::module_cache::ModuleCache;
use crate::programs::wasm::{Args, End};

/// File name of the module in the attempt's directory.
const MODULE: &str = "module.wasm";

/// Settings for running modules.
#[derive(Clone, Debug)]
pub struct WasmLimits {
    /// The worker's program, which has a hidden subcommand for modules.
    pub runner: PathBuf,
    pub memory_bytes: u64,
    pub fuel: u64,
    pub modules: ModuleCache,
}

pub(super) async fn run(
    sandbox: &WasmLimits,
    work: &Attempt,
    sink: Sink<'_>,
    place: &AttemptDir,
    stop: oneshot::Receiver<Cause>,
) -> AttemptResult {
    let call = match Call::decode(&work.input) {
        Ok(call) => call,
        Err(reason) => return AttemptResult::Failed(Failure::permanent("wasm_payload", reason)),
    };
    let module = match module(sandbox, &call.module).await {
        Ok(module) => module,
        Err(failure) => return AttemptResult::Failed(failure),
    };
    if let Err(error) = tokio::fs::write(place.scratch(MODULE), &module).await {
        return AttemptResult::Failed(Failure::of_worker("workspace", format!("write module: {error}")));
    }
    let program = program(sandbox, work, place);
    // Standard input gets the call's input, whether the payload was sent inline or fetched.
    let input = Attempt {
        input: call.input,
        input_source: super::InputSource::Inline,
        input_file: None,
        input_sha256: None,
        ..work.clone()
    };
    let ended = judge(process::run(&program, &input, sink, place, stop).await);
    let startable = !matches!(&ended, AttemptResult::Failed(failure) if failure.code == "wasm_invalid");
    if startable && matches!(call.module, Module::Inline(_)) {
        keep(sandbox, module).await;
    }
    ended
}

async fn module(sandbox: &WasmLimits, module: &Module) -> Result<Bytes, Failure> {
    match module {
        Module::Inline(bytes) => Ok(bytes.clone()),
        Module::Known(digest) => {
            let (modules, digest) = (sandbox.modules.clone(), *digest);
            let found = Tasks::new().spawn_blocking(move || modules.get(&digest)).await;
            let unknown =
                || Failure::retryable("module_unknown", format!("this worker has not stored module {digest}"));
            found.ok().flatten().ok_or_else(unknown)
        }
    }
}

/// Caches the module for later jobs. A failure does not affect this one.
async fn keep(sandbox: &WasmLimits, module: Bytes) {
    let modules = sandbox.modules.clone();
    let kept = Tasks::new().spawn_blocking(move || modules.put(&module)).await;
    if let Err(error) = kept.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "cannot store module");
    }
}

fn program(sandbox: &WasmLimits, work: &Attempt, place: &AttemptDir) -> Program {
    let args = Args {
        memory_bytes: sandbox.memory_bytes,
        fuel: sandbox.fuel,
        cpu_secs: work.timeout.as_secs().saturating_add(10),
        module: place.scratch(MODULE),
    };
    Program {
        has_checkpoints: false,
        keeps_warm: false,
        sandbox: None,
        path: sandbox.runner.clone(),
        arguments: args.to_vec(),
        environment: BTreeMap::new(),
        permanent_exit_codes: vec![],
        stop_grace: Program::STOP_GRACE,
        client: Default::default(),
    }
}

/// Failures of the module itself are permanent, since it would fail again; failures of its process may be temporary.
fn judge(ended: AttemptResult) -> AttemptResult {
    let AttemptResult::Failed(failure) = ended else { return ended };
    if failure.code != "exit_code" {
        return AttemptResult::Failed(failure);
    }
    let code = End::failure_code(failure.exit_code);
    let broken = code == Some("wasm_broken");
    AttemptResult::Failed(Failure {
        code: code.unwrap_or("exit_code"),
        exit_code: if code.is_some() { 0 } else { failure.exit_code },
        retryable: broken,
        scope: if broken { FailureScope::JobType } else { FailureScope::Job },
        ..failure
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Service managers signal all processes of a worker. The exit code tells that the module did not fail by itself.
    #[test]
    fn a_module_ended_by_a_signal_keeps_the_exit_code_of_the_signal() {
        let ended = AttemptResult::Failed(Failure { exit_code: 143, ..Failure::retryable("signal", "") });
        assert_eq!(judge(ended.clone()), ended);
    }
}
