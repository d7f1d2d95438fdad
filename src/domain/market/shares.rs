//! Each client's share of the machines: what its jobs claim, what it holds, and its limit.
//!
//! A job's *claim* is the resources that it reserves. A client *holds* the claims of its attempts on online workers.
//! The jobs with a claim are served in a fair [`order`], and an administrator can limit what a client holds.
//!
//! Invariants
//!
//! * No award lets a client's ordinary jobs hold more than its limit. A lowered limit stops no job.
//! * An attempt whose worker is offline may return, so it keeps its part of the limit for itself or for its
//!   replacement.
//! * A preemptible job has checkpoints, is resumable, and has no deadline. It does not count towards the limit.
//! * Only the rules are stored. Holdings and recent use follow from the jobs in memory.

pub(crate) mod admission;
pub(crate) mod line;
pub(crate) mod order;
mod queries;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::queries::LimitWaits;
use crate::JobSpec;
use crate::access::ClientId;
use crate::basics::plural::counted;
use crate::jobs::resources::Resources;

/// The feature of workers that make room for another job on request.
pub const PREEMPT_FEATURE: &str = "preempt";

/// As a client's own limit, this lifts the default.
pub const UNLIMITED: u32 = u32::MAX;

/// `None` sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    pub gpus: Option<u32>,
    pub cpus: Option<u32>,
}

/// What the administrator has set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRules {
    pub default: Limit,
    /// The names of clients, and their own limits. The default fills what these leave out.
    pub own: BTreeMap<ClientId, (Box<str>, Limit)>,
    /// Whether clients see each other's names and holdings.
    pub is_public: bool,
}

/// A `client` of `None` means the default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareCommand {
    /// Changes the parts that `limit` has, and keeps the others.
    Set {
        client: Option<Box<str>>,
        limit: Limit,
    },
    Unset {
        client: Option<Box<str>>,
    },
    SetPublic(bool),
}

/// The claims of one client's attempts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    pub ordinary: Resources,
    pub preemptible: Resources,
    /// Of ordinary attempts whose workers are offline. They count only towards the limit.
    pub disconnected: Resources,
    /// The number of preemptible attempts whose last save has failed.
    pub unsaved: u32,
}

/// Why a limit keeps a job from being offered to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitWait {
    /// The job alone is above the limit, which was lowered after its submission.
    TooLarge,
    /// The client's attempts and its earlier waiting jobs use the limit. `behind` is the first of those waiting jobs.
    Used { behind: Option<crate::JobId> },
    /// The job is preemptible, and may not pass the limit while another such job of its client cannot save.
    Unsaved,
}

impl Limit {
    /// This limit, with the parts that it leaves out taken from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { gpus: self.gpus.or(other.gpus), cpus: self.cpus.or(other.cpus) }
    }

    pub fn is_none(self) -> bool {
        self == Self::default()
    }

    /// Whether the limit counts something that the claim has.
    pub fn counts(self, claim: Resources) -> bool {
        (self.gpus.is_some() && claim.gpus > 0) || (self.cpus.is_some() && claim.millicpus > 0)
    }

    /// The parts of the limit that a claim would pass beside `held`. A part that the claim does not use is never passed.
    #[must_use]
    pub fn passed_by(self, held: Resources, claim: Resources) -> Self {
        let sum = held.plus(claim);
        let gpus = self.gpus.filter(|most| claim.gpus > 0 && sum.gpus > *most);
        let cpus = self.cpus.filter(|most| claim.millicpus > 0 && sum.millicpus > u64::from(*most) * 1_000);
        Self { gpus, cpus }
    }

    pub fn allows(self, held: Resources, claim: Resources) -> bool {
        self.passed_by(held, claim).is_none()
    }
}

/// Such as `4 GPUs and 1 CPU`.
impl std::fmt::Display for Limit {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let part = |most: Option<u32>, unit| match most? {
            UNLIMITED => Some(format!("unlimited {unit}s")),
            most => Some(counted(most, unit)),
        };
        let parts: Vec<String> = [part(self.gpus, "GPU"), part(self.cpus, "CPU")].into_iter().flatten().collect();
        write!(out, "{}", if parts.is_empty() { "none".to_owned() } else { parts.join(" and ") })
    }
}

impl ShareRules {
    /// The limit in force for a client.
    pub fn limit_of(&self, client: ClientId) -> Limit {
        let Limit { gpus, cpus } = self.own.get(&client).map_or(self.default, |(_, own)| own.or(self.default));
        Limit { gpus: gpus.filter(|most| *most != UNLIMITED), cpus: cpus.filter(|most| *most != UNLIMITED) }
    }

    pub fn has_limits(&self) -> bool {
        !self.default.is_none() || !self.own.is_empty()
    }
}

impl ShareCommand {
    pub(crate) fn check(&self) -> Result<(), String> {
        match self {
            Self::Set { client: Some(name), .. } | Self::Unset { client: Some(name) }
                if !crate::access::is_name(name) =>
            {
                Err("the client's name is not valid".to_owned())
            }
            Self::Set { limit, .. } if limit.is_none() => Err("a limit needs GPUs or CPUs".to_owned()),
            _ => Ok(()),
        }
    }

    pub(crate) fn audit(&self) -> (&'static str, String) {
        let whose = |client: &Option<Box<str>>| client.as_deref().unwrap_or("the default").to_owned();
        match self {
            Self::Set { client, limit } => ("share_set", format!("{}: {limit}", whose(client))),
            Self::Unset { client } => ("share_unset", whose(client)),
            Self::SetPublic(true) => ("share_public", String::new()),
            Self::SetPublic(false) => ("share_private", String::new()),
        }
    }
}

impl Holding {
    pub fn all(self) -> Resources {
        self.ordinary.plus(self.preemptible)
    }
}

impl JobSpec {
    /// The resources that an attempt counts for. A job that requires a GPU without reserving it counts as one.
    pub fn claim(&self) -> Option<Resources> {
        if self.requirements.min_gpu_memory_mb == 0 {
            return self.resources();
        }
        let reserved = self.resources().unwrap_or_default();
        Some(Resources { gpus: reserved.gpus.max(1), ..reserved })
    }

    /// Whether a preemption costs the job nothing but time.
    pub fn may_be_preemptible(&self) -> bool {
        self.saves() && self.is_resumable() && self.deadline.is_none()
    }
}

/// In the order in which the use of each is recorded.
pub(crate) fn amounts(resources: Resources) -> [u64; 3] {
    [resources.millicpus, resources.ram_mb, resources.gpus.into()]
}
