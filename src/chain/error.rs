//! Errors of the Starknet client.

/// The error of a read request, or of this node's configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No endpoint returned a usable answer in time.
    #[error("cannot reach the chain: {0}")]
    Down(String),
    /// Every endpoint asks for a pause.
    #[error("the chain's endpoints limit requests: retry in {retry_in_ms} ms")]
    Busy { retry_in_ms: u64 },
    #[error("the endpoint is on chain {found}, not {expected}")]
    OtherChain { expected: String, found: String },
    #[error(
        "the endpoint has version {found} of Starknet's JSON-RPC, but 0.9 or newer is required: upgrade the Starknet \
         node, or use the path of a newer version in blockchain.rpc_url"
    )]
    OldNode { found: String },
    /// The contract, account or token is not what this node expects.
    #[error("{0}")]
    Unfit(String),
    /// The contract refused a request. `code` is its reason in lower case.
    #[error("the contract refuses: {code}")]
    Reverted { code: String },
    /// The answer exceeds a limit.
    #[error("too many {what}: the limit is {limit}")]
    TooMany { what: &'static str, limit: usize },
    /// Another refusal of the node, described by its text.
    #[error("the Starknet node refuses the request: {0}")]
    Refused(String),
    /// The private key cannot be used.
    #[error("{0}")]
    Key(String),
    #[error("this node is stopping")]
    Stopping,
}

impl Error {
    /// Whether a retry may succeed without other changes.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Down(_) | Self::Busy { .. })
    }
}

/// Why a transaction was not accepted, or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The node's own answer. With [`RejectionKind::NonceUsed`] and [`RejectionKind::Duplicate`], the transaction may
    /// be on chain all the same: check by its hash. With the others it is not, unless an earlier attempt to send it had
    /// an unknown outcome.
    #[error("the Starknet node refuses the transaction: {0}")]
    Refused(RejectedTransaction),
    /// There was no answer, or none from the chain's node. The transaction may be on chain: check by its hash.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The transaction was not sent: no endpoint was reached, or this node cannot sign.
    #[error(transparent)]
    NotSent(Error),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct RejectedTransaction {
    pub kind: RejectionKind,
    /// The node's message, shortened.
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// The nonce was used before, or is not the next one.
    NonceUsed,
    /// The node already has this transaction.
    Duplicate,
    /// The balance is lower than the maximum cost according to the bounds.
    InsufficientBalance,
    /// The bounds are lower than validation requires, or than the block's prices.
    InsufficientBounds,
    /// The bound for gas is above the network's limit for one transaction.
    TooMuchGas,

    /// Another transaction with the same nonce is waiting, and the fee does not exceed that one's enough to replace it.
    Underpriced,
    /// A call reverts, with the contract's message in lower case.
    Reverting(String),
    /// The account refuses the signature: key, chain id or address is wrong.
    BadSignature,
    Other,
}

impl RejectionKind {
    /// Stable, for programs.
    pub fn as_str(&self) -> &str {
        match self {
            Self::NonceUsed => "nonce_used",
            Self::Duplicate => "duplicate",
            Self::InsufficientBalance => "insufficient_balance",
            Self::InsufficientBounds => "insufficient_bounds",
            Self::TooMuchGas => "too_much_gas",

            Self::Underpriced => "underpriced",
            Self::Reverting(code) => code,
            Self::BadSignature => "bad_signature",
            Self::Other => "refused",
        }
    }
}

/// Why there is no estimate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EstimateError {
    /// A call reverts. `code` is the contract's message in lower case, `reason` the end of the node's message.
    #[error("the calls revert: {code}")]
    Reverted { code: String, reason: String },
    /// The node refuses to estimate, see [`RejectionKind`].
    #[error("the Starknet node refuses the estimate: {0}")]
    Refused(RejectedTransaction),
    #[error(transparent)]
    Failed(#[from] Error),
}
