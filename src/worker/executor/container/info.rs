//! The kind of an engine, and the limits that it can enforce, from the JSON of `info`.

use std::path::PathBuf;

use ciro_domain::jobs::cuda::Version;
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    /// The command is podman's. Docker's client with podman's socket counts as docker.
    pub is_podman: bool,
    pub is_rootless: bool,
    pub version: Option<Version>,
    /// The directory of its images.
    pub store: PathBuf,
    /// The file in which podman lists its images and their names, if it runs on this machine and has no other store.
    pub list_of_images: Option<PathBuf>,
    /// Its storage driver is vfs.
    pub copies_layers: bool,
    /// systemd makes the control groups of its containers, on cgroups v2.
    pub uses_systemd: bool,
    /// The limits that it would ignore.
    pub missing_limits: Vec<&'static str>,
}

/// Each limit, with its controller in podman's answer and its field in docker's.
const LIMITS: [(&str, &str, &str); 3] =
    [("memory", "memory", "MemoryLimit"), ("CPUs", "cpu", "CpuCfsQuota"), ("processes", "pids", "PidsLimit")];

impl Info {
    /// `delegated` has the controllers of the user's service manager. podman lists those of its caller's group, which on
    /// cgroups v2 say nothing about its containers.
    ///
    /// # Errors
    ///
    /// Why this engine can not be used.
    pub fn parse(json: &str, delegated: Option<&str>) -> Result<Self, String> {
        let all: Value = serde_json::from_str(json).map_err(|_| "`info` does not answer as podman or docker do")?;
        if let Some(error) = all["ServerErrors"][0].as_str() {
            return Err(error.to_owned());
        }
        let (host, is_podman) = (&all["host"], all["host"].is_object());
        let lists = |list: &Value, item: &str| list.as_array().is_some_and(|list| list.contains(&item.into()));
        if lists(&all["SecurityOptions"], "name=rootless") {
            return Err("a rootless daemon cannot share files with an ordinary user of a container: use podman".into());
        }
        let is_rootless = host["security"]["rootless"] == true;
        // Without a user session podman falls back to cgroupfs. It then lists the controllers, and ignores the limits.
        let is_powerless = is_rootless && (host["cgroupVersion"] == "v1" || host["cgroupManager"] == "cgroupfs");
        let copies_layers = all["store"]["graphDriverName"] == "vfs" || all["Driver"] == "vfs";
        let uses_systemd = (host["cgroupVersion"] == "v2" && host["cgroupManager"] == "systemd")
            || (all["CgroupVersion"] == "2" && all["CgroupDriver"] == "systemd");
        let is_delegated = |controller| delegated.is_none_or(|all| all.split_whitespace().any(|it| it == controller));
        let holds = |controller, field: &str| match is_podman {
            true if uses_systemd => !is_rootless || is_delegated(controller),
            true => lists(&host["cgroupControllers"], controller) && !is_powerless,
            false => all[field] == true,
        };
        let missing = LIMITS.into_iter().filter(|(_, controller, field)| !holds(controller, field));
        let store: PathBuf =
            all["store"]["graphRoot"].as_str().or(all["DockerRootDir"].as_str()).unwrap_or_default().into();
        let version = all["version"]["Version"].as_str().or(all["ServerVersion"].as_str()).unwrap_or_default();
        let has_one_store = host["serviceIsRemote"] == false
            && !all["store"]["graphOptions"].to_string().to_lowercase().contains("imagestore");
        let driver = all["store"]["graphDriverName"].as_str().filter(|_| has_one_store);
        Ok(Self {
            list_of_images: driver.map(|driver| store.join(format!("{driver}-images/images.json"))),
            version: version.splitn(3, '.').take(2).collect::<Vec<_>>().join(".").parse().ok(),
            is_podman,
            is_rootless,
            store,
            copies_layers,
            uses_systemd,
            missing_limits: missing.map(|(limit, ..)| limit).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn missing(answer: &Value) -> Result<String, String> {
        Info::parse(&answer.to_string(), Some("memory pids")).map(|info| info.missing_limits.join(" "))
    }

    #[test]
    fn limits_that_an_engine_would_ignore_are_found() {
        let podman = |version, controllers| json!({"host": {"cgroupVersion": version, "cgroupControllers": controllers, "security": {"rootless": true}}});
        assert_eq!(missing(&podman("v2", json!(["cpu", "memory", "pids"]))).unwrap(), "");
        assert_eq!(missing(&podman("v2", json!(["memory", "pids"]))).unwrap(), "CPUs");
        assert_eq!(missing(&podman("v1", json!(["cpu", "memory", "pids"]))).unwrap(), "memory CPUs processes");
        let mut in_a_terminal = podman("v2", json!(["memory"]));
        in_a_terminal["host"]["cgroupManager"] = "systemd".into();
        assert_eq!(missing(&in_a_terminal).unwrap(), "CPUs", "only the user's service manager counts");
        let mut without_session = podman("v2", json!(["cpu", "memory", "pids"]));
        without_session["host"]["cgroupManager"] = "cgroupfs".into();
        assert_eq!(missing(&without_session).unwrap(), "memory CPUs processes");

        assert_eq!(missing(&json!({"MemoryLimit": false, "CpuCfsQuota": true, "PidsLimit": true})).unwrap(), "memory");
        assert_eq!(missing(&json!({"ServerErrors": ["Cannot connect"]})).unwrap_err(), "Cannot connect");
        assert!(missing(&json!({"SecurityOptions": ["name=rootless"]})).unwrap_err().contains("use podman"));
    }
}
