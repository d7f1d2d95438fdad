//! The sandbox for clients' code, and the directories that its jobs see.

use std::path::{Path, PathBuf};

use ciro_domain::jobs::sandbox::{DIRECTORIES_MAX, PATH_MAX, is_directory_path};

use crate::config::{self, Layered};
use crate::machine::lab_directories::overlap;

/// The package's configuration, with the secrets of a node on the same machine.
const PACKAGE_CONFIG: &str = "/etc/ciro-coordinator";

/// A job has its own. A lab's directory may lie below the last two.
const OF_JOB: [&str; 6] = ["/proc", "/dev", "/work/outputs", "/work/files", "/tmp", "/var/tmp"];

/// What no job may see: the worker's data and configuration, and its account's login.
pub(super) fn own_files(layered: &Layered) -> Vec<PathBuf> {
    let own = [Some(layered.file.worker.data_dir.clone()), layered.path.clone(), Some(PACKAGE_CONFIG.into())];
    let login = std::env::var_os("CIRO_TOKEN_FILE").map(PathBuf::from);
    own.into_iter().chain([login]).flatten().filter_map(|path| std::path::absolute(path).ok()).collect()
}

/// The paths of `worker.offer_dirs`, without a slash at their ends. It reads none of them, since one may hang.
pub(super) fn offered_directories(layered: &Layered) -> Result<Vec<String>, config::Error> {
    let refuse = |detail: String| layered.refuse("worker.offer_dirs", detail);
    let paths = &layered.file.worker.offer_dirs;
    if paths.len() > DIRECTORIES_MAX {
        return Err(refuse(format!("expected at most {DIRECTORIES_MAX} directories: offer one above them")));
    }
    let own_files = own_files(layered);
    let check = |given: &String| {
        let text = given.trim_end_matches('/');
        let path = Path::new(text);
        let is_of_job =
            |own: &&&str| Path::new(own).starts_with(path) || (!own.ends_with("tmp") && path.starts_with(own));
        if !is_directory_path(text) {
            Err(refuse(format!("{given:?}: expected an absolute path of up to {PATH_MAX} bytes, without `:` and `..`")))
        } else if let Some(own) = own_files.iter().find(|own| overlap(own, path)) {
            Err(refuse(format!("{given} would show jobs {}: offer a directory with only the data", own.display())))
        } else if let Some(own) = OF_JOB.iter().find(is_of_job) {
            Err(refuse(format!("{given} cannot be offered, because each job has its own {own}")))
        } else {
            Ok(text.to_owned())
        }
    };
    let mut checked = paths.iter().map(check).collect::<Result<Vec<_>, _>>()?;
    // One that lies below another is mounted after it.
    checked.sort();
    checked.dedup();
    Ok(checked)
}

/// Fails if a job would not find its program.
pub(super) fn check_program(layered: &Layered, kind: &str, program: &Path) -> Result<(), String> {
    let offered = &layered.file.worker.offer_dirs;
    let is_seen = |path: &Path| crate::executor::is_of_system(path) || offered.iter().any(|it| path.starts_with(it));
    let real = program.canonicalize().unwrap_or_else(|_| program.to_owned());
    let Some(unseen) = [program, &real].into_iter().find(|path| !is_seen(path)) else { return Ok(()) };
    Err(format!(
        "jobs.{kind}.command: the sandbox does not have {}: move it to /opt, or add its directory to worker.offer_dirs",
        unseen.display()
    ))
}
