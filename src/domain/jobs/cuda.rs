//! The CUDA version of a worker's driver and the compute capability of its GPUs, and what a job requires of both.
//!
//! Everything here needs feature level [`LEVEL_6`](crate::basics::feature_level::LEVEL_6).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::job::JobSpec;
use crate::workers::matching::Requirement;
use crate::workers::worker::Capabilities;

/// A CUDA version or a compute capability. 12.10 comes after 12.9.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    pub major: u16,
    pub minor: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CudaNeeds {
    pub cuda: Option<Version>,
    pub compute_capability: Option<Version>,
    /// A worker that declares no value is accepted, as one of version 0.4.0 is for CUDA.
    pub accepts_undeclared: bool,
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (major, minor) = text.trim().split_once('.').unwrap_or((text.trim(), "0"));
        let numbers = major.parse().ok().zip(minor.parse().ok());
        numbers.map(|(major, minor)| Self { major, minor }).ok_or("expected a version such as 12.4")
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl Capabilities {
    /// The first of the job's needs that this worker does not meet, with the wanted and the offered value.
    pub(crate) fn lacking_cuda(&self, spec: &JobSpec) -> Option<(Requirement, String, String)> {
        let needs = spec.cuda_needs()?;
        let lack = |requirement, wanted: Option<Version>, offered: Option<Version>| {
            let wanted = wanted.filter(|wanted| offered.map_or(!needs.accepts_undeclared, |has| has < *wanted))?;
            let offered = offered.map_or_else(|| "not declared".to_owned(), |has| has.to_string());
            Some((requirement, format!("at least {wanted}"), offered))
        };
        let capability = self.cuda_compute_capability.parse().ok();
        lack(Requirement::MinCuda, needs.cuda, self.cuda_version())
            .or_else(|| lack(Requirement::MinComputeCapability, needs.compute_capability, capability))
    }
}
