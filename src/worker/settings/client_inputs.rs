//! What clients may give a job type besides an input, and how the worker declares that.

use std::collections::BTreeMap;

use ciro_base::wire;
use ciro_domain::files::{ANY_VARIABLE, AcceptedInputs, is_variable_name};
use ciro_domain::jobs::container::ARCHITECTURE;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::market::shares::PREEMPT_FEATURE;

use crate::config::{self, Layered};
use crate::executor::{Action, JobTypeConfig};

pub(super) fn check(layered: &Layered, kind: &str, job: &config::Job) -> Result<(), config::Error> {
    let refuse = |key: &str, detail: String| Err(layered.refuse(format!("jobs.{kind}.{key}"), detail));
    if job.network && job.images.is_empty() {
        return refuse("network", "only a type with images has this key: commands always have the network".to_owned());
    }
    let names = job.client_env.keys().map(|name| ("client_env", name));
    for (key, name) in names.chain(job.client_secrets.iter().map(|name| ("client_secrets", name))) {
        if job.command.is_empty() {
            return refuse(key, "only a command has such a list".to_owned());
        } else if !is_variable_name(name) || name.starts_with("CIRO_") {
            return refuse(key, format!("{name:?} is not valid: expected letters, digits and _, and not CIRO_ first"));
        }
    }
    let mentions = |mark| job.command.iter().any(|argument| argument.contains(mark));
    if mentions("{output}") && mentions("{outputs}") {
        return refuse("command", "has {output} and {outputs}: a job has one result".to_owned());
    }
    if job.checkpoints && !mentions("{outputs}") {
        return refuse("checkpoints", "needs a command with {outputs}; images always have checkpoints".to_owned());
    }
    if job.keep_warm && (job.command.is_empty() || mentions("{input}") || mentions("{named_input}")) {
        return refuse("keep_warm", "needs a command that reads standard input; images need no such key".to_owned());
    }
    if job.keep_warm && job.max_cpu_secs.is_some() {
        return refuse(
            "keep_warm",
            "cannot be combined with max_cpu_secs, which would count all jobs together".to_owned(),
        );
    }
    // Without `client_env`, such text may be part of an older script.
    let named = job.command.iter().flat_map(|argument| argument.split("{env.").skip(1));
    let mut unknown =
        named.filter_map(|rest| Some(rest.split_once('}')?.0)).filter(|name| !job.client_env.contains_key(*name));
    match unknown.next().filter(|_| !job.client_env.is_empty() || !job.client_secrets.is_empty()) {
        Some(name) => refuse("command", format!("{name} is not in client_env; secrets are only in the environment")),
        None => Ok(()),
    }
}

pub(super) fn client_code(file: &config::File) -> Option<WorkerExtension> {
    let types = file.jobs.iter().filter(|(_, job)| job.runs_client_code).map(|(kind, _)| kind.clone());
    file.runs_client_code().then(|| WorkerExtension::RunsClientCode(types.collect()))
}

pub(super) fn extensions(
    job_types: &BTreeMap<String, JobTypeConfig>,
    of_settings: impl Iterator<Item = &'static str>,
) -> Box<[WorkerExtension]> {
    let accepted = job_types.iter().filter_map(|(kind, job_type)| {
        let Action::Command(program) = &job_type.action else {
            let images = Some(job_type.action.images().to_vec()).filter(|images| !images.is_empty())?;
            return Some(AcceptedInputs { kind: kind.clone(), images, ..AcceptedInputs::default() });
        };
        let (env, secrets): (Vec<_>, _) =
            (program.client.env.keys().cloned().collect(), program.client.secrets.clone());
        let attachments = program.takes_attachments();
        (attachments || !env.is_empty() || !secrets.is_empty()).then(|| AcceptedInputs {
            kind: kind.clone(),
            attachments,
            env,
            secrets,
            images: vec![],
        })
    });
    let accepted =
        Some(accepted.collect::<Vec<_>>()).filter(|all| !all.is_empty()).map(WorkerExtension::AcceptedInputs);
    let takes_any =
        job_types.values().any(|it| matches!(&it.action, Action::Command(program) if program.client.takes_any));
    let features = wire::FEATURES
        .into_iter()
        .chain([PREEMPT_FEATURE])
        .chain(of_settings)
        .chain(takes_any.then_some(ANY_VARIABLE))
        .map(str::to_owned);
    let saving =
        job_types.iter().filter(|(_, it)| matches!(&it.action, Action::Command(program) if program.has_checkpoints));
    let features = features.chain(saving.map(|(kind, _)| ciro_domain::jobs::checkpoints::feature_of(kind)));
    let features = features.chain([format!("{ARCHITECTURE}{}", crate::machine::architecture())]).collect();
    [WorkerExtension::Features(features)].into_iter().chain(accepted).collect()
}
