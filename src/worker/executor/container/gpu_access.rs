//! The ways in which engines give GPUs to a container. A [trial](super::trial) finds the one that works on this host.

use crate::gpu::Gpus;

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
        let are_whole = gpus.offered().iter().all(|card| ids.contains(&card.id));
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
