//! The rights that routes need, and the one decision whether a caller has them.

use ciro_domain::Timestamp;
use ciro_domain::access::{Access, AccessError, ClientId, Identity, Right, Rights};
use ciro_domain::jobs::job::Source;

/// The right that a route needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// No right, even while tokens are required: for probes, and pages without data.
    Open,
    /// Any valid token.
    Token,
    Right(Right),
    /// To see a job: `read` for all, `submit` for those of the caller's own client.
    SeeJobs,
    /// To change a job: `operate` for all, `submit` for those of the caller's own client.
    ChangeJobs,
    /// `admin`, also while no token is required. Otherwise somebody could create a token in an open cluster, and use it
    /// after tokens became required.
    AlwaysAdmin,
}

impl From<Right> for Need {
    fn from(right: Right) -> Self {
        Self::Right(right)
    }
}

impl Need {
    /// The name in `x-ciro-right` of the API description.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Token => "any",
            Self::Right(right) => right.as_str(),
            Self::SeeJobs => "read or submit",
            Self::ChangeJobs => "operate or submit",
            Self::AlwaysAdmin => "admin",
        }
    }
}

/// The jobs that a caller may see and change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    /// The jobs of this client. Jobs that were submitted without a token are left out of lists, but found by id.
    Client(ClientId),
}

impl Scope {
    /// Whether the job may be in a list.
    pub fn lists(self, source: Source) -> bool {
        match self {
            Self::All => true,
            Self::Client(own) => source == Source::Client(own),
        }
    }

    /// Whether the caller may use the job by its id. Jobs that were submitted without a token have no owner, so every
    /// caller may. Jobs from Kafka and from the contract need a right for all jobs.
    pub fn finds(self, source: Source) -> bool {
        self.lists(source) || source == Source::Api
    }
}

/// Decides whether the caller may use a route, and for which jobs.
pub fn decide(access: &Access, now: Timestamp, need: Need, identity: Identity) -> Result<Scope, AccessError> {
    let is_free = need != Need::AlwaysAdmin && !access.is_required(now);
    if need == Need::Open || is_free {
        return Ok(Scope::All);
    }
    let (rights, client) = match identity {
        Identity::Anonymous => return Err(AccessError::TokenMissing),
        Identity::Local { .. } => (Rights::of([Right::Admin]), None),
        Identity::Token(id) => {
            let token = access.valid(id, now)?;
            (token.rights, Some(&token.client))
        }
    };
    let (all, own) = match need {
        Need::Open | Need::Token => return Ok(Scope::All),
        Need::Right(right) => (right, false),
        Need::AlwaysAdmin => (Right::Admin, false),
        Need::SeeJobs => (Right::Read, true),
        Need::ChangeJobs => (Right::Operate, true),
    };
    match client {
        _ if rights.has(all) => Ok(Scope::All),
        Some(client) if own && rights.has(Right::Submit) => Ok(Scope::Client(ClientId::of(client))),
        _ => Err(AccessError::NotAllowed(all)),
    }
}
