//! Checks the job types that post to a server.

use ciro_domain::jobs::models::{MODELS_MAX, TYPE, is_name};

use crate::config::{self, Layered};
use crate::executor::{ModelRules, Server};

/// `None` if the type has neither `http` nor `server`.
pub(super) fn of(layered: &Layered, kind: &str, job: &config::Job) -> Result<Option<Server>, config::Error> {
    let refuse = |key: &str, detail: String| layered.refuse(format!("jobs.{kind}.{key}"), detail);
    let Some(server) = &job.server else {
        let plain = |http: &config::Http| {
            Server::new(&http.url, &http.content_type, &http.headers)?.with_ready_url(http.ready_url.as_deref())
        };
        return job
            .http
            .as_ref()
            .map(plain)
            .transpose()
            .map_err(|(field, detail)| refuse(&format!("http.{field}"), detail));
    };
    if kind != TYPE || job.http.is_some() {
        return Err(refuse(
            "server",
            format!("belongs into [jobs.{TYPE}], without http: start a worker for each server"),
        ));
    } else if server.models.len() > MODELS_MAX || !server.models.iter().all(|name| is_name(name)) {
        return Err(refuse("server.models", format!("expected at most {MODELS_MAX} names of 1 to 256 bytes")));
    } else if server.names.len() > MODELS_MAX || !server.names.keys().all(|name| is_name(name)) {
        return Err(refuse("server.names", format!("expected at most {MODELS_MAX} names of 1 to 256 bytes")));
    }
    super::range(
        layered,
        "jobs.model.server.parallel",
        server.parallel.into(),
        1..=ciro_base::wire::RUNNING_MAX as u64,
    )?;
    let rules = ModelRules {
        allowed: server.models.clone(),
        public_names: server.names.clone(),
        priced: server.prices.keys().cloned().collect(),
        allows_private_urls: server.allow_private_urls,
        allowed_fields: server.allow_fields.clone(),
        skips_health: server.skip_health,
    };
    let made = Server::new(&server.url, "application/json", &server.headers);
    Ok(Some(made.map_err(|(field, detail)| refuse(&format!("server.{field}"), detail))?.with_models(rules)))
}

/// The worker's slots, if the owner has limited them directly or by what its server can batch.
pub(super) fn slots(file: &config::File) -> Option<u32> {
    let batched = file.jobs.values().filter_map(|job| Some(job.server.as_ref()?.parallel));
    batched.chain([file.worker.max_parallel_jobs]).filter(|slots| *slots > 0).min()
}
