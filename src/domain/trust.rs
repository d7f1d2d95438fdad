//! Which workers the operator trusts or has blocked, and which of them a job allows.
//! This folder also has the [checks](check) of strangers' results. It may use `basics`, `access`, `files`, `jobs` and
//! `workers`.
//!
//! Keys and payout addresses are free, so trust is never earned: only an administrator gives it. A worker that is not
//! trusted is a *stranger*. Everything here needs feature level [`MARKET`](crate::basics::feature_level::MARKET).
//!
//! Invariants
//!
//! * Trust and blocks belong to a key, whether it is registered or not. No key is both trusted and blocked.
//! * The [`Standing`] of every registered worker agrees with these lists.

pub mod check;
pub mod lots;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::access::TokenId;
use crate::basics::cow_map::{Map, Set};
use crate::basics::felt::Felt;
use crate::basics::ids::{Digest, WorkerId};
use crate::basics::time::Timestamp;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::JobSpec;
use crate::workers::worker::Worker;

mod queries;

/// Most workers that a job may name, and most that it may exclude.
pub const NAMED_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    pub(super) trusted: Set<WorkerId>,
    pub(super) blocked: Set<WorkerId>,
    pub(super) grants: Grants,
    pub(super) departed: Map<WorkerId, Departed>,
}

/// The invitations that make a worker trusted, and the tokens whose jobs run only on trusted workers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grants {
    pub invitations: BTreeSet<Digest>,
    pub tokens: BTreeSet<TokenId>,
}

/// What stays of a worker that has unregistered, so that leaving neither clears its record nor loses its pay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Departed {
    pub at: Timestamp,
    pub draining: bool,
    /// At most the initial reputation.
    pub reputation: u32,
    pub payout_address: Option<Felt>,
    pub has_completed: bool,
}

/// A copy of what the cluster's lists say about a registered worker. It is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub is_trusted: bool,
    pub is_blocked: bool,
    /// The worker is neither trusted nor admitted, so it gets secrets only from jobs that name it.
    pub is_outsider: bool,
    pub is_in_closed_cluster: bool,
    /// The cluster follows [`Rule::AnyVariable`](crate::basics::feature_level::Rule::AnyVariable).
    pub may_take_any_variable: bool,
    /// It follows [`Rule::SandboxedCode`](crate::basics::feature_level::Rule::SandboxedCode).
    pub needs_sandbox: bool,
}

/// The workers that a client allows for a job. All three conditions must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerChoice {
    pub trusted: bool,
    /// Sorted. An empty list allows every worker.
    pub only: Vec<WorkerId>,
    /// Sorted.
    pub except: Vec<WorkerId>,
}

impl Trust {
    pub fn trusted(&self) -> impl Iterator<Item = WorkerId> {
        self.trusted.keys().copied()
    }

    pub fn blocked(&self) -> impl Iterator<Item = WorkerId> {
        self.blocked.keys().copied()
    }

    /// Whether the invitation with this id makes its worker trusted.
    pub fn is_granted_by(&self, invitation: Digest) -> bool {
        self.grants.invitations.contains(&invitation)
    }

    /// Whether all jobs of this token run only on trusted workers.
    pub fn is_required_for(&self, token: TokenId) -> bool {
        self.grants.tokens.contains(&token)
    }
}

impl Worker {
    /// Whether the worker is trusted or has completed a job. Otherwise it is *new*.
    pub fn is_proven(&self) -> bool {
        self.standing.is_trusted || self.completed > 0
    }
}

impl JobSpec {
    /// Lets only trusted workers run the job.
    pub fn require_trusted(&mut self) {
        let choice = WorkerChoice { trusted: true, ..self.workers().cloned().unwrap_or_default() };
        self.set_extension(JobExtension::Workers(choice.into()));
    }

    /// Whether a new key cannot get the job. Excluding workers is not enough for that.
    pub fn is_for_known_workers(&self) -> bool {
        self.workers().is_some_and(|choice| choice.trusted || !choice.only.is_empty())
    }

    /// What the job asks for and what the worker is, if the job does not allow this worker.
    pub fn objection_to(&self, worker: &Worker) -> Option<(&'static str, &'static str)> {
        let Standing { is_trusted, is_outsider, is_in_closed_cluster, .. } = worker.standing;
        let is_known = is_in_closed_cluster && self.is_from_known_client();
        let anybody = WorkerChoice::default();
        let choice = self.workers().unwrap_or(&anybody);
        if choice.trusted && !is_trusted {
            Some(("a trusted worker", "no trust"))
        } else if !choice.only.is_empty() && !choice.only.contains(&worker.id) {
            Some(("one of the named workers", "another id"))
        } else if choice.except.contains(&worker.id) {
            Some(("none of the excluded workers", "an excluded id"))
        } else if is_outsider && choice.only.is_empty() && self.secrets_file().is_some() {
            Some(("an admitted or trusted worker, for the job's secrets", "no admission"))
        } else if !is_trusted && self.checking().is_some_and(|checking| checking.needs_trusted) {
            Some(("a trusted worker, after a failure or a rejected result", "no trust"))
        } else if !is_known && worker.capabilities.client_code_types().contains(&self.kind) {
            Some(("a worker for any client", "this type only for jobs with a token, in a closed cluster"))
        } else {
            None
        }
    }
}
