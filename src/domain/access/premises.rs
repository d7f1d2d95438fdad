//! What a node has taken from its own state to decide on a client's request.
//!
//! That state may be old. So the premises travel with the request's commands, and `apply` compares them with the state
//! at the command's place in the log. A submission thus needs no round trip to the leader before it is sent.

use serde::{Deserialize, Serialize};

use super::{Caller, TokenId};
use crate::money::ledger::PrepaidToken;
use crate::{Command, Digest, State};

/// The id of the token that a caller has sent, and the digest of its secret. The token need not be valid.
pub type Shown = (TokenId, Digest);

/// A client's command, with its caller and its premises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decided {
    pub caller: Caller,
    pub premises: Premises,
    pub command: Command,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Premises {
    /// A log index that was committed before the request arrived: see [`super::RefusedKeys`].
    pub arrived_after: u64,
    pub shown: Option<Shown>,
    pub terms: Terms,
}

/// All that can change about a caller, and decides which job its submission becomes. A token's rights, client and
/// accounts never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    pub is_token_required: bool,
    pub is_token_valid: bool,
    pub prepaid: Option<PrepaidToken>,
}

impl Premises {
    /// Whether the caller has the same terms in `state`.
    pub fn hold_in(&self, state: &State) -> bool {
        self.terms == state.terms_of(self.shown)
    }
}

impl State {
    pub fn terms_of(&self, shown: Option<Shown>) -> Terms {
        let token = shown.and_then(|shown| self.access.proved(shown, self.now).ok());
        Terms {
            is_token_required: self.requires_tokens(),
            is_token_valid: token.is_some(),
            prepaid: token.and_then(|token| self.prepaid_token(token.id)),
        }
    }
}
