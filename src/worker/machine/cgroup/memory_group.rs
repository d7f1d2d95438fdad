//! A control group below the worker's own that limits the memory and the processes of all its commands together.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use ciro_domain::Digest;

use super::{MOUNTED, V1, V2, field, group_of, number, own, processes};

const OWN_THREADS_MIN: u64 = 32;

/// The group is removed when this is dropped. After a crash, the next start uses it again.
#[derive(Debug)]
pub(crate) struct MemoryGroup {
    path: PathBuf,
    events: &'static str,
}

impl MemoryGroup {
    /// The error says what the system has refused.
    pub fn create(data_dir: &Path, limit_bytes: u64) -> Result<Self, String> {
        let (root, parent) = group_of(Path::new(MOUNTED), &own(), "memory").ok_or("there are no control groups")?;
        if !parent.join("cgroup.procs").exists() {
            return Err(format!("{} is not mounted", parent.display()));
        }
        let is_v2 = root == Path::new(MOUNTED);
        if is_v2 {
            delegate_memory(&parent)?;
        }
        let names = if is_v2 { V2 } else { V1 };
        let id = Digest::of(data_dir.canonicalize().unwrap_or_default().as_os_str().as_encoded_bytes());
        let group = Self { path: parent.join(format!("ciro-jobs-{}", hex::encode(&id.0[..8]))), events: names.events };
        make(&group.path)?;
        write(&group.path.join(names.limit), limit_bytes)?;
        // Otherwise commands would fill the owner's swap space. A kernel without swap has no such file.
        let _ = write(&group.path.join(if is_v2 { "memory.swap.max" } else { "memory.swappiness" }), 0);
        if let Some(most) = processes_max(&parent).filter(|_| is_v2) {
            // Without the controller, commands share the worker's limit.
            let _ = write(&parent.join("cgroup.subtree_control"), "+pids")
                .and_then(|()| write(&group.path.join("pids.max"), most));
        }
        Ok(group)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn killed(&self) -> u64 {
        field(&self.path.join(self.events), "oom_kill").unwrap_or(0)
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The kernel refuses while a process is in the group.
        let _ = fs::remove_dir(&self.path);
    }
}

/// The processes and threads that commands may have, so that the worker can still start its own.
fn processes_max(own: &Path) -> Option<u64> {
    let most = own.ancestors().filter_map(|group| number(&group.join("pids.max"))).min()?;
    Some(most - (most / 4).max(OWN_THREADS_MIN).min(most * 3 / 4))
}

/// In version 2, a group can limit its children only if it has no process itself. So the worker moves into a child.
fn delegate_memory(own: &Path) -> Result<(), String> {
    if processes(own).len() > 1 {
        return Err("the worker shares its control group with other processes".to_owned());
    }
    make(&own.join("worker"))?;
    write(&own.join("worker/cgroup.procs"), std::process::id())?;
    write(&own.join("cgroup.subtree_control"), "+memory")
}

fn make(group: &Path) -> Result<(), String> {
    fs::create_dir_all(group).map_err(|error| format!("create {}: {error}", group.display()))
}

fn write(file: &Path, value: impl Display) -> Result<(), String> {
    fs::write(file, value.to_string()).map_err(|error| format!("write {}: {error}", file.display()))
}
