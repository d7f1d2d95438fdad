//! Tries each job type of a started worker, within the limits and the confinement that real jobs get.

use std::collections::BTreeMap;
use std::time::Duration;

use ciro_domain::JobId;

use crate::executor::{Action, Attempt, AttemptResult, Executor, Extras, FailureScope, InputSource};
use crate::machine::share::Share;

/// A WebAssembly module that exports a memory and an empty `_start`.
const MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\0\x0a\x04\x01\x02\0\x0b";
const TIMEOUT: Duration = Duration::from_secs(20);

/// For each type, why it does not work. An engine or a server has its own trial.
pub(crate) async fn run(
    executor: &Executor,
    kinds: &[String],
    has_gpus: bool,
    share: &std::sync::Arc<Share>,
) -> BTreeMap<String, Option<String>> {
    let one = async |kind: &String| {
        let problem = match executor.action(kind) {
            Some(Action::Wasm(_)) => failure(executor, kind, MODULE, share).await.map(|(_, why)| why),
            // A command may refuse the empty input. It is enough that it has started.
            Some(Action::Command(_)) => failure(executor, kind, b"", share)
                .await
                .filter(|(scope, _)| *scope != FailureScope::Job)
                .map(|it| it.1),
            _ => executor.why_not_ready(kind),
        };
        (kind.clone(), problem)
    };
    let of_images = kinds.iter().filter(|kind| matches!(executor.action(kind), Some(Action::Container(_))));
    let of_engine = of_images.clone().find_map(|kind| executor.why_not_ready(kind));
    let of_gpus = executor.unavailable_for_images().into_iter().find(|it| it.is_of_image_gpus()).map(|it| it.detail);
    let runs_images = of_images.count() > 0;
    let mut tried: BTreeMap<_, _> = futures::future::join_all(kinds.iter().map(one)).await.into_iter().collect();
    if has_gpus && runs_images {
        tried.insert("GPUs in containers".to_owned(), of_engine.or(of_gpus));
    }
    tried
}

async fn failure(
    executor: &Executor,
    kind: &str,
    input: &'static [u8],
    share: &std::sync::Arc<Share>,
) -> Option<(FailureScope, String)> {
    let work = Attempt {
        key: (JobId(rand::random()), 0),
        kind: kind.to_owned(),
        input: input.into(),
        input_source: InputSource::Inline,
        input_file: None,
        input_sha256: Some(ciro_domain::Digest::of(input)),
        timeout: TIMEOUT,
        trace: None,
        log: Default::default(),
        extras: Extras { share: share.clone(), ..Extras::default() },
    };
    match executor.run(&work, tokio::sync::oneshot::channel().1).await {
        AttemptResult::Failed(failure) => Some((failure.scope, format!("{}: {}", failure.code, failure.detail))),
        _ => None,
    }
}
