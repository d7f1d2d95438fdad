//! Tokens, invitations, admitted workers and the audit.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The caller, as this node knows it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Me {
    /// The id of the token; null without one.
    pub token: Option<String>,
    pub name: Option<String>,
    /// The client that the caller's jobs belong to.
    pub client: Option<String>,
    /// The caller's rights. A right that another one includes is left out.
    pub rights: Vec<String>,
    /// On-chain accounts that the caller's jobs may name as their payer; `["any"]`: all.
    pub accounts: Vec<String>,
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// Whether the client's balance pays for the token's jobs.
    pub prepaid: bool,
    /// Set if the token expires soon.
    pub warning: Option<String>,
    /// Whether the cluster requires a token.
    pub required: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Token)]
pub struct TokenBody {
    pub id: String,
    pub name: String,
    #[schema(pattern = "^(valid|expired|revoked)$")]
    pub state: String,
    pub rights: Vec<String>,
    pub client: String,
    pub accounts: Vec<String>,
    pub rate: Option<u32>,
    pub only_trusted: bool,
    pub prepaid: bool,
    pub max_price: Option<String>,
    #[schema(format = DateTime)]
    pub created_at: String,
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    pub tokens: Vec<TokenBody>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Worker,
    Client,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PersonalInvitationList)]
pub struct TicketList {
    pub invitations: Vec<TicketBody>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = InvitationSecret)]
pub struct TicketBody {
    pub name: String,
    #[schema(value_type = Role, inline)]
    pub role: String,
    pub trusted: bool,
    #[schema(pattern = "^(open|used|expired|revoked)$")]
    pub state: String,
    /// The id of the worker or token.
    pub used_by: Option<String>,
    #[schema(format = DateTime)]
    pub expires_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Admission)]
pub struct AdmissionBody {
    /// Whether only admitted workers may take part.
    pub closed: bool,
    /// The admitted workers. They count while the cluster is closed.
    pub workers: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AuditEntry)]
pub struct AuditBody {
    pub number: u64,
    #[schema(format = DateTime)]
    pub at: String,
    /// The id of a token, `local user 1000 on 12D3…`, or `anonymous`.
    pub caller: String,
    /// The address that the call came from; null for a node's own socket.
    pub address: Option<String>,
    pub action: String,
    pub target: String,
    /// done, or the code of the error.
    pub outcome: String,
}
