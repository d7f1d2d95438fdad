//! The variables that commands and containers have in common, and the name of a job's input.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use ciro_domain::jobs::resources::Resources;

use super::{Attempt, orphans, progress};
use crate::programs::enter;

pub(super) type Variables = BTreeMap<OsString, OsString>;

/// Variables that the operator, the image and the client may replace.
pub(super) fn defaults(work: &Attempt) -> impl Iterator<Item = (&'static str, String)> {
    // Numeric libraries start a thread for each core of the machine, whatever the job may use. A launcher such as torchrun
    // starts a process for each GPU, and each of those reads the variable.
    let per_process = |reserved: Resources| reserved.millicpus.div_ceil(1_000).div_ceil(reserved.gpus.max(1).into());
    let cores = work.extras.grant.resources.map(per_process);
    let threads = cores.filter(|cores| *cores > 0).map(|cores| ("OMP_NUM_THREADS", cores.to_string()));
    [("PYTHONUNBUFFERED", "1".to_owned())].into_iter().chain(threads)
}

/// Variables that describe the attempt. Nobody can replace them.
pub(super) fn of_attempt(work: &Attempt) -> Vec<(&'static str, String)> {
    let Attempt { key: (job, attempt), kind, trace, extras, .. } = work;
    let mut all =
        vec![(orphans::MARK, job.to_string()), ("CIRO_ATTEMPT", attempt.to_string()), ("CIRO_JOB_TYPE", kind.clone())];
    all.extend(trace.map(|parent| ("TRACEPARENT", parent.to_string())));
    all.extend(extras.name.clone().map(|name| ("CIRO_JOB_NAME", name)));
    all.extend(extras.is_kept.then(|| ("CIRO_KEEP_WARM", "1".to_owned())));
    if let Some(reserved) = extras.grant.resources {
        let cpus = format!("{}.{:03}", reserved.millicpus / 1_000, reserved.millicpus % 1_000);
        all.push(("CIRO_CPUS", cpus.trim_end_matches('0').trim_end_matches('.').to_owned()));
        all.push(("CIRO_MEMORY_MB", reserved.ram_mb.to_string()));
        all.push(("CIRO_GPUS", reserved.gpus.to_string()));
    }
    all
}

/// The variables of the process that the worker starts. For a sandbox in `directory`, that is the one which
/// [enters](enter) it, and has the mark of the attempt.
pub(super) fn as_started(of_job: Variables, directory: Option<&Path>) -> Variables {
    let Some(directory) = directory else { return of_job };
    let hidden = |(name, value): (OsString, OsString)| (OsString::from_iter([enter::PREFIX.into(), name]), value);
    let mark = (progress::VARIABLE.into(), directory.join(progress::FILE).into());
    of_job.into_iter().map(hidden).chain([mark, (enter::ONE_THREAD.0.into(), enter::ONE_THREAD.1.into())]).collect()
}

/// Variables that describe an input that is not inline.
pub(super) fn of_input(work: &Attempt) -> Vec<(&'static str, String)> {
    let Some(uri) = work.input_source.uri() else { return vec![] };
    let sha256 = work.input_sha256.map(|digest| hex::encode(digest.0)).unwrap_or_default();
    vec![("CIRO_INPUT_URI", uri.to_owned()), ("CIRO_INPUT_SHA256", sha256)]
}

/// The file name for `{named_input}`. The client chooses it, so it has no character that a shell would act on.
pub(super) fn input_name(job_name: Option<&str>) -> String {
    let last = job_name.and_then(|name| name.rsplit('/').next()).unwrap_or_default();
    let plain = last.replace(|char: char| !char.is_alphanumeric() && !"._-+".contains(char), "_");
    match plain.trim_start_matches(['.', '-']) {
        "" => "input".to_owned(),
        name => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_input_keeps_its_extension_and_can_do_no_harm() {
        let cases = [
            ("2024/größe.tar.gz", "größe.tar.gz"),
            ("a b;$(id).gz", "a_b___id_.gz"),
            ("--help", "help"),
            ("a/..", "input"),
            ("a/", "input"),
        ];
        for (name, expected) in cases {
            assert_eq!(input_name(Some(name)), expected);
        }
        assert_eq!(input_name(None), "input");
    }
}
