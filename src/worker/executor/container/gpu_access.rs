//! The ways in which engines give GPUs to a container. A [trial](super::trial) finds the one that works on this host.

use std::path::Path;

use ciro_domain::jobs::cuda::Version;

use super::info::Info;
use crate::machine::gpu::Gpus;

/// The settings of the toolkit's service, which writes the CDI file again after each update of the driver.
const REFRESH_SETTINGS: &str = "/etc/nvidia-container-toolkit/nvidia-cdi-refresh.env";

/// Makes the toolkit write the format that podman reads before this version.
const OLD_FORMAT: &str = "NVIDIA_CTK_CDI_GENERATE_FEATURE_FLAGS=no-additional-gids-for-device-nodes";
const PODMAN_WITH_NEW_FORMAT: Version = Version { major: 5, minor: 1 };

pub(super) const DOCKER_WITH_CDI: Version = Version { major: 25, minor: 0 };

/// What gives the containers of this engine GPUs. It has one command, between backticks.
pub(super) fn fix(info: &Info) -> String {
    let is_before = |version| info.version.is_none_or(|own| own < version);
    let has_refresh = Path::new(REFRESH_SETTINGS).exists();
    let restart = "sudo systemctl restart nvidia-cdi-refresh";
    let generate = "nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml";
    let write = match (info.is_podman && is_before(PODMAN_WITH_NEW_FORMAT), has_refresh) {
        (true, true) => format!("echo {OLD_FORMAT} | sudo tee -a {REFRESH_SETTINGS} && {restart}"),
        (true, false) => format!("sudo env {OLD_FORMAT} {generate}"),
        (false, true) => restart.to_owned(),
        (false, false) => format!("sudo {generate}"),
    };
    let command = match info.is_podman {
        true => write,
        false if is_before(DOCKER_WITH_CDI) => "sudo systemctl restart docker".to_owned(),
        false => format!("{write} && sudo nvidia-ctk runtime configure --cdi.enabled && sudo systemctl restart docker"),
    };
    let install = if has_refresh { "" } else { "install NVIDIA's container toolkit if it is missing, and " };
    format!("{install}run `{command}`")
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GpuAccess {
    /// CDI devices that are named by UUID.
    Uuid,
    /// Docker's `--gpus`, which calls a hook of NVIDIA's toolkit.
    Hook,
    /// CDI devices that are named by their position in this list, as toolkits before 1.15 do.
    Index(Vec<String>),
    /// The CDI device `all`, which is the only one on WSL. With several GPUs, a job would get those of others.
    All,
}

impl GpuAccess {
    pub fn candidates(gpus: &Gpus, is_podman: bool) -> Vec<Self> {
        let ids: Vec<String> = gpus.found.iter().map(|card| card.id.clone()).collect();
        // A MIG slice is only a part of a listed GPU.
        let are_whole = gpus.working().iter().all(|card| ids.contains(&card.id));
        let all = (are_whole && ids.len() == 1).then_some(Self::All);
        let others = [(!is_podman).then_some(Self::Hook), are_whole.then_some(Self::Index(ids)), all];
        [Self::Uuid].into_iter().chain(others.into_iter().flatten()).collect()
    }

    /// The options of `create` for these GPUs.
    pub fn options(&self, cards: &[String]) -> Vec<String> {
        let names: Vec<String> = match self {
            _ if cards.is_empty() => vec![],
            // The value is a line of CSV.
            Self::Hook => return vec![format!("--gpus=\"device={}\"", cards.join(","))],
            Self::Uuid => cards.to_vec(),
            Self::Index(ids) => {
                (0..ids.len()).filter(|at| cards.contains(&ids[*at])).map(|at| at.to_string()).collect()
            }
            Self::All => vec!["all".to_owned()],
        };
        names.iter().map(|name| format!("--device=nvidia.com/gpu={name}")).collect()
    }
}
