//! The CPU weight of jobs against the owner's programs, on a host with systemd and cgroups v2.
//!
//! A weight or a nice value counts only among the siblings of a group. So the low weight must be on the slice that stands
//! beside the owner's: that of the worker's account, or one beside `user.slice`.

use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use super::{MOUNTED, group_of, number, own};

/// The package's slice, and its weight. The owner's programs have 100.
pub(crate) const SLICE: &str = "ciro.slice";
pub const WEIGHT: u64 = 8;
const LOW_WEIGHT_MAX: u64 = 10;

pub(crate) fn has_slice() -> bool {
    ["/etc", "/usr/lib", "/lib"].iter().any(|top| Path::new(&format!("{top}/systemd/system/{SLICE}")).exists())
}

pub(crate) fn is_system_service() -> bool {
    own()
        .trim_end()
        .strip_prefix("0::/")
        .is_some_and(|group| group.contains(".service") && !group.starts_with("user.slice"))
}

/// Says what to do if this process competes with the owner's programs as an equal.
pub(crate) fn problem() -> Option<String> {
    let (root, group) =
        group_of(Path::new(MOUNTED), &own(), "cpu").filter(|_| Path::new("/run/systemd/system").exists())?;
    advice(&root, &group, geteuid().as_raw())
}

fn advice(root: &Path, group: &Path, uid: u32) -> Option<String> {
    let account = format!("user-{uid}.slice");
    let is_of_account = group.starts_with(root.join("user.slice").join(&account));
    let slice: PathBuf = group.strip_prefix(root).ok()?.components().take(if is_of_account { 2 } else { 1 }).collect();
    // Without the file, the controller is off at this level, and nice values count.
    number(&root.join(&slice).join("cpu.weight")).filter(|weight| *weight > LOW_WEIGHT_MAX)?;
    let fix = match is_of_account {
        true => format!(
            "If this account is only for the worker, run: sudo systemctl set-property {account} CPUWeight={WEIGHT}"
        ),
        false => format!("Run the worker with Slice={SLICE}, as `sudo ciro-worker setup --service` does"),
    };
    Some(format!("limits.low_priority does not hold against the programs of other accounts. {fix}"))
}

/// The controllers that this account's service manager can give to containers. `None` if it does not run.
pub(crate) fn delegated() -> Option<String> {
    let uid = geteuid();
    std::fs::read_to_string(format!("{MOUNTED}/user.slice/user-{uid}.slice/user@{uid}.service/cgroup.controllers")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weight_that_counts_is_that_of_the_slice_beside_the_owners() {
        let root = tempfile::tempdir().unwrap();
        for (slice, weight) in [("user.slice/user-7.slice", 100), ("user.slice/user-8.slice", 8), ("system.slice", 100)]
        {
            std::fs::create_dir_all(root.path().join(slice)).unwrap();
            std::fs::write(root.path().join(slice).join("cpu.weight"), format!("{weight}\n")).unwrap();
        }
        let of = |group: &str, uid| advice(root.path(), &root.path().join(group), uid);
        assert!(of("user.slice/user-7.slice/a", 7).unwrap().ends_with("set-property user-7.slice CPUWeight=8"));
        assert!(of("system.slice/ciro-worker.service", 7).unwrap().contains("Slice=ciro.slice"));
        assert_eq!([of("user.slice/user-8.slice/a", 8), of("ciro.slice/a", 8)], [None, None]);
    }
}
