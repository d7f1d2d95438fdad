//! Access: tokens and their rights, whether a token is needed, which workers may take part, and the audit.
//! This folder has who may do what. It may use `basics`, `membership`, `command`, `market` and `money`.
//!
//! Every node decides by this state alone. The API checks a call's right before it runs ([`Right`]). Client commands
//! carry their [`Caller`] into the log, and `apply` checks again that the caller's token is valid at that place. So a
//! node with an old state can not let a revoked token write. From feature level 8 on they also carry their [`Premises`].
//!
//! Invariants
//!
//! * Secrets are never stored, only their digests.
//! * Times are compared with the log's clock, so all nodes agree on them.
//! * The rights of a token never change.
//! * Tokens, workers, tickets and audit entries are limited in number.
//!
//! Everything here belongs to feature level [`ACCESS`]. At the first level no token exists, and none is needed.
//!
//! [`ACCESS`]: crate::basics::feature_level::ACCESS

mod audit;
mod invitation;
mod premises;
mod refused_keys;
mod right;
mod ticket;
mod token;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use audit::{AUDIT_MAX, AuditEntry, Caller, Identity};
pub use invitation::{ClientSecret, INVITATION_PREFIX, Invitation, NodeAddresses};
pub use premises::{Decided, Premises, Shown, Terms};
pub(crate) use refused_keys::WriteKey;
pub use refused_keys::{REFUSED_KEYS_MAX, RefusedKeys};
pub use right::{Right, Rights};
pub use ticket::{Grant, Holder, TICKETS_MAX, TOKEN_TTL_MS, Ticket, TicketCommand, TicketRefusal};
pub use token::{Accounts, ClientId, Token, TokenId, TokenSecret, WorkerInvitation, is_name};

use crate::basics::cow_map::{Map, Set};
use crate::basics::ids::{Digest, WorkerId};
use crate::basics::time::Timestamp;

/// Tokens remembered, ended ones included.
pub const TOKENS_MAX: usize = 10_000;

/// How long an ended token is remembered, so that its user learns why it is refused.
pub const REMEMBERED_MS: u64 = 30 * 86_400_000;

/// How long an administrator's token must still be valid when tokens become required.
pub const LASTING_MS: u64 = 86_400_000;

/// Open invitations for workers.
pub const WORKER_INVITATIONS_MAX: usize = 1_024;

/// Workers on the list of admitted ones.
pub const ADMITTED_MAX: usize = 40_000;

/// Longest name of a token or a client, in bytes.
pub const NAME_MAX: usize = 64;

/// Accounts that one token may charge.
pub const ACCOUNTS_MAX: usize = 64;

/// Changes of access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    Create(Box<NewToken>),
    /// Replaces the secret. The old one stays valid for `grace_ms`.
    Rotate {
        token: TokenId,
        digest: Digest,
        grace_ms: u64,
    },
    /// `force`: also the last administrator's token.
    Revoke {
        token: TokenId,
        force: bool,
    },
    /// Requires a token for every call. With `trial_ms` only for that time, unless the command is repeated without it.
    /// If tokens are required for good, a trial changes nothing.
    Require {
        trial_ms: Option<u64>,
    },
    /// Requires no token any more.
    Optional,
    /// Sets what jobs from Kafka may do.
    SetKafka(KafkaRights),
    /// Only admitted workers may take part. Registered workers are admitted unless they are banned or, from feature
    /// level 4 on, drained.
    CloseAdmission,
    OpenAdmission,
    AdmitWorker {
        worker: WorkerId,
    },
    DismissWorker {
        worker: WorkerId,
    },
    InviteWorker {
        id: Digest,
        ttl_ms: u64,
    },
    /// A worker shows an invitation, and is admitted.
    RedeemWorker {
        id: Digest,
        worker: WorkerId,
    },
    /// Adds an entry to the audit, for an action that is no command: `backup`, for example.
    Note {
        action: String,
        target: String,
    },
    /// This and the following commands belong to [`super::trust`].
    TrustWorker(WorkerId),
    DistrustWorker(WorkerId),
    BlockWorker(WorkerId),
    PardonWorker(WorkerId),
    /// As [`Self::InviteWorker`], and the worker becomes trusted.
    InviteTrusted {
        id: Digest,
        ttl_ms: u64,
    },
    /// As [`Self::Create`], for a token whose jobs run only on trusted workers.
    CreateOnlyTrusted(Box<NewToken>),
    /// This and the following command belong to [`crate::money::ledger`].
    CreatePrepaid {
        new: Box<NewToken>,
        only_trusted: bool,
        terms: crate::money::ledger::PrepaidToken,
    },
    /// Adds to a client's balance, once for each `key`.
    Credit {
        client: Box<str>,
        amount: crate::Price,
        key: Digest,
    },
    Books(Box<crate::money::books::BooksCommand>),
    /// Makes a token valid for at least this time from now on, also if it has expired. `None`: for ever.
    Renew {
        token: TokenId,
        ttl_ms: Option<u64>,
    },
    Ticket(TicketCommand),
    Bind(crate::money::ledger::Binding),
    Repair(Box<crate::money::books::repairs::Repair>),
    Share(crate::market::shares::ShareCommand),
}

/// A token to create. The secret itself never reaches the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    pub id: TokenId,
    pub digest: Digest,
    pub name: Box<str>,
    pub rights: Rights,
    /// The client that the token's jobs belong to.
    pub client: Box<str>,
    pub accounts: Accounts,
    /// Requests per second on each node.
    pub rate: Option<u32>,
    /// `None`: never expires.
    pub ttl_ms: Option<u64>,
}

/// The rights of jobs from Kafka, since its records do not prove who wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaRights {
    /// Whether the cluster pays for their settlement.
    pub spend: bool,
    pub accounts: Accounts,
}

impl Default for KafkaRights {
    fn default() -> Self {
        Self { spend: true, accounts: Accounts::Any }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AccessError {
    #[error("a token is required")]
    TokenMissing,
    #[error("the token is not known")]
    TokenUnknown,
    #[error("the token {0} has expired")]
    TokenExpired(TokenId),
    #[error("the token {0} was revoked")]
    TokenRevoked(TokenId),
    #[error("this needs the right {}", .0.as_str())]
    NotAllowed(Right),
    #[error("a token with the id {0} exists")]
    TokenExists(TokenId),
    #[error("the cluster has {limit} tokens, which is its limit")]
    TokensFull { limit: u64 },
    #[error("{0} is the last token with the right admin")]
    LastAdmin(TokenId),
    #[error("no token with the right admin is valid for another day")]
    NoAdminToken,
    #[error("worker {0} is not admitted")]
    WorkerNotAdmitted(WorkerId),
    #[error("the invitation is not known, was used, or has expired")]
    UnknownInvitation,
    #[error("the list is full: its limit is {limit}")]
    ListFull { limit: u64 },
    #[error("{0}")]
    CreditRefused(String),
    #[error("{0}")]
    BooksRefused(String),
    #[error("{0}")]
    Ticket(TicketRefusal),
    #[error("{0}")]
    ShareRefused(String),
}

impl AccessError {
    /// A stable code for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::TokenMissing => "token_missing",
            Self::TokenUnknown => "token_unknown",
            Self::TokenExpired(_) => "token_expired",
            Self::TokenRevoked(_) => "token_revoked",
            Self::NotAllowed(_) => "not_allowed",
            Self::TokenExists(_) => "token_exists",
            Self::TokensFull { .. } => "tokens_full",
            Self::LastAdmin(_) => "last_admin",
            Self::NoAdminToken => "no_admin_token",
            Self::WorkerNotAdmitted(_) => "worker_not_admitted",
            Self::UnknownInvitation | Self::Ticket(TicketRefusal::Unknown) => "unknown_invitation",
            Self::Ticket(TicketRefusal::Used) => "invitation_used",
            Self::Ticket(TicketRefusal::Expired) => "invitation_expired",
            Self::Ticket(TicketRefusal::Revoked) => "invitation_revoked",
            Self::ListFull { .. } => "access_list_full",
            Self::CreditRefused(_) => "credit_refused",
            Self::BooksRefused(_) => "books_refused",
            Self::ShareRefused(_) => "share_refused",
        }
    }
}

/// The small part of the state, stored as one item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    pub(super) required: bool,
    /// Until when tokens are required on trial.
    pub(super) trial_until: Option<Timestamp>,
    pub(super) kafka: KafkaRights,
    /// Whether only admitted workers may take part.
    pub(super) closed: bool,
    /// Digests of open invitations for workers, with their ends.
    pub(super) worker_invitations: BTreeMap<Digest, Timestamp>,
    /// Number of audit entries ever written.
    pub(super) audited: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub(super) policy: Policy,
    pub(super) tokens: Map<TokenId, Arc<Token>>,
    /// The names of the tokens' clients, and those that the [books](crate::money::books) keep. Not stored.
    pub(super) clients: Map<ClientId, Box<str>>,
    pub(super) admitted: Set<WorkerId>,
    pub(super) audit: Map<u64, Arc<AuditEntry>>,
    pub(super) tickets: Map<Digest, Arc<Ticket>>,
    pub(super) shares: Arc<crate::market::shares::ShareRules>,
    pub(super) refused_keys: RefusedKeys,
}

impl Access {
    /// Whether calls need a token.
    pub fn is_required(&self, now: Timestamp) -> bool {
        self.policy.required && self.policy.trial_until.is_none_or(|until| now < until)
    }

    /// Until when tokens are required on trial.
    pub fn trial_until(&self) -> Option<Timestamp> {
        self.policy.trial_until
    }

    pub fn kafka(&self) -> &KafkaRights {
        &self.policy.kafka
    }

    pub fn token(&self, id: TokenId) -> Option<&Arc<Token>> {
        self.tokens.get(&id)
    }

    /// All tokens in the order of their ids, ended ones included.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<Token>> {
        self.tokens.iter().map(|(_, token)| token)
    }

    /// The tokens of a client, ended ones included.
    pub fn tokens_of<'a>(&'a self, client: &'a str) -> impl Iterator<Item = &'a Arc<Token>> {
        self.tokens().filter(move |token| *token.client == *client)
    }

    /// The valid tokens that were made to last, with the times at which they expire.
    pub fn lasting_tokens(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, &Arc<Token>)> {
        self.tokens().filter_map(move |token| Some((token.announced_end(now)?, token)))
    }

    /// The name of a client, as long as one of its tokens is remembered or the books need it.
    pub fn client_name(&self, client: ClientId) -> Option<&str> {
        self.clients.get(&client).map(|name| &**name)
    }

    /// The token, if it is valid now.
    ///
    /// # Errors
    ///
    /// The token is unknown, expired or revoked.
    pub fn valid(&self, id: TokenId, now: Timestamp) -> Result<&Arc<Token>, AccessError> {
        let token = self.tokens.get(&id).ok_or(AccessError::TokenUnknown)?;
        if token.revoked_at.is_some() {
            return Err(AccessError::TokenRevoked(id));
        }
        if token.is_expired(now) {
            return Err(AccessError::TokenExpired(id));
        }
        Ok(token)
    }

    /// The token, if it is valid now and has this secret.
    ///
    /// # Errors
    ///
    /// As [`Self::valid`]. With another secret the token counts as unknown.
    pub fn proved(&self, (id, digest): Shown, now: Timestamp) -> Result<&Arc<Token>, AccessError> {
        let token = self.valid(id, now)?;
        if token.is_proved_by(digest, now) { Ok(token) } else { Err(AccessError::TokenUnknown) }
    }

    /// Whether the caller may still write: its token is valid, or it needs none.
    pub(super) fn check(&self, caller: &Caller, now: Timestamp) -> Result<(), AccessError> {
        match caller.identity {
            Identity::Local { .. } => Ok(()),
            Identity::Token(id) => self.valid(id, now).map(drop),
            Identity::Anonymous if self.is_required(now) => Err(AccessError::TokenMissing),
            Identity::Anonymous => Ok(()),
        }
    }

    /// Whether the worker may register, bid and hand in results.
    pub fn admits(&self, worker: WorkerId) -> bool {
        !self.policy.closed || self.admitted.contains(&worker)
    }

    /// Whether only admitted workers may take part.
    pub fn is_closed(&self) -> bool {
        self.policy.closed
    }

    pub fn admitted(&self) -> impl Iterator<Item = &WorkerId> {
        self.admitted.keys()
    }

    /// Audit entries after `cursor`, oldest first.
    pub fn audit_after(&self, cursor: Option<u64>) -> impl Iterator<Item = &Arc<AuditEntry>> {
        self.audit.after(cursor).map(|(_, entry)| entry)
    }

    /// Audit entries before `cursor`, newest first.
    pub fn audit_before(&self, cursor: Option<u64>) -> impl Iterator<Item = &Arc<AuditEntry>> {
        self.audit.before(cursor.unwrap_or(u64::MAX)).map(|(_, entry)| entry)
    }

    /// Number of audit entries ever written.
    pub fn audited_total(&self) -> u64 {
        self.policy.audited
    }

    /// Whether another valid token has the right `admin` at `at`.
    pub(super) fn has_admin(&self, besides: Option<TokenId>, at: Timestamp) -> bool {
        self.tokens().any(|token| {
            Some(token.id) != besides
                && token.revoked_at.is_none()
                && !token.is_expired(at)
                && token.rights.has(Right::Admin)
        })
    }
}
