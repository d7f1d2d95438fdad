//! Checks the settings for clients' images.

use std::sync::Arc;
use std::time::Duration;

use ciro_domain::jobs::container::full_image_pattern;

use super::{commands, range};
use crate::config::{self, Layered};
use crate::executor::{ContainerType, Engine, EngineSettings, Images};

/// Most entries in the list of images of a type.
const IMAGES_MAX: usize = 64;

/// The engine and its pulled images, which all types share.
pub(super) type SharedEngine = (Arc<Engine>, Arc<Images>);

/// `None` if no type runs images: then no engine need be installed.
pub(super) fn engine(layered: &Layered) -> Result<Option<SharedEngine>, config::Error> {
    let (file, keys) = (&layered.file, &layered.file.containers);
    range(layered, "containers.image_cache_mb", keys.image_cache_mb, 1..=1 << 30)?;
    range(layered, "containers.max_disk_mb", keys.max_disk_mb, 1..=1 << 30)?;
    range(layered, "containers.max_processes", keys.max_processes, 8..=1 << 22)?;
    if file.jobs.values().all(|job| job.images.is_empty()) {
        return Ok(None);
    } else if std::path::absolute(&file.worker.data_dir).is_ok_and(|path| path.to_string_lossy().contains(':')) {
        return Err(layered.refuse("worker.data_dir", "a container engine cannot mount a path with a colon"));
    }
    let refuse = |detail| layered.refuse("containers.engine", detail);
    let (name, global_options) = keys.engine.split_first().ok_or_else(|| refuse("expected podman or docker".into()))?;
    let path = format!("{}:{}", std::env::var("PATH").unwrap_or_default(), commands::PATH);
    let engine = Engine::new(EngineSettings {
        program: commands::find(name, path.trim_start_matches(':')).map_err(refuse)?,
        global_options: global_options.to_vec(),
        create_options: keys.options.clone(),
        data_dir: file.worker.data_dir.clone(),
        max_disk_bytes: keys.max_disk_mb << 20,
        max_processes: keys.max_processes,
        accept_missing_limits: keys.accept_missing_limits,
    });
    let pulled = Images::new(
        file.worker.data_dir.join("images.json"),
        file.limits.within_disk(keys.image_cache_mb << 20, 1),
        Duration::from_secs(keys.tag_check_secs),
    );
    Ok(Some((Arc::new(engine), Arc::new(pulled))))
}

pub(super) fn job_type(
    layered: &Layered,
    kind: &str,
    job: &config::Job,
    (engine, pulled): &SharedEngine,
) -> Result<ContainerType, config::Error> {
    let refuse = |key: &str, detail: String| layered.refuse(format!("jobs.{kind}.{key}"), detail);
    let of_commands = [
        ("env", !job.env.is_empty()),
        ("pass_env", !job.pass_env.is_empty()),
        ("max_memory_mb", job.max_memory_mb.is_some()),
        ("max_cpu_secs", job.max_cpu_secs.is_some()),
        ("max_file_mb", job.max_file_mb.is_some()),
    ];
    if let Some((key, _)) = of_commands.into_iter().find(|(_, is_set)| *is_set) {
        return Err(refuse(key, "has no effect on images: see [containers] and the job's own resources".to_owned()));
    }
    range(layered, &format!("jobs.{kind}.images"), job.images.len() as u64, 1..=IMAGES_MAX as u64)?;
    let complete = |pattern: &String| {
        let expected = "expected a registry or namespace with / at its end, such as \"docker.io/\", or an image";
        full_image_pattern(pattern.trim())
            .ok_or_else(|| refuse("images", format!("{pattern:?} is not valid: {expected}")))
    };
    Ok(ContainerType {
        pulled: Arc::clone(pulled),
        engine: Arc::clone(engine),
        images: job.images.iter().map(complete).collect::<Result<_, _>>()?,
        has_network: job.network,
        permanent_exit_codes: job.permanent_exit_codes.clone(),
        stop_grace: commands::stop_grace(layered, kind, job)?,
    })
}
