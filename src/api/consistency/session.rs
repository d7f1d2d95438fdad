//! Sessions: a client never sees an older state than before, whichever node it asks.
//!
//! Every response carries a token with the log index of the state that it shows. When the client sends the token with
//! its next request, the node waits until it has applied that index. So clients read their own writes and never go back
//! in time, also across nodes and fail-overs, at the cost of an ordinary stale read.
//!
//! A token is opaque to clients. It contains a version, the id of the cluster's history
//! ([`ciro_domain::State::cluster_id`]) and an index of its log. Acknowledged writes are never lost, so an index is
//! valid as long as the history exists. A token from another history is refused.
//!
//! Invariants
//!
//! * A token covers everything that the response shows: it is made after the response, from the state's own index.
//! * A session never goes back: if the request's token has a higher index, the response repeats it.
//!
//! Deliberately absent: any secret. A forged token only makes its own sender wait, at most for the read deadline.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use warp::http::HeaderMap;

use super::reach;
use crate::Api;
use crate::problem::{Code, Problem};

pub const HEADER: &str = "x-ciro-session";

/// The header's name as users write it.
const NAME: &str = "X-Ciro-Session";

/// The version of the token's format.
const VERSION: u8 = 1;

/// How far a client has seen, and in which history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// 0 if the token was made before the cluster had an id.
    pub cluster_id: u64,
    pub index: u64,
}

impl Token {
    pub fn of(state: &ciro_domain::State) -> Self {
        Self { cluster_id: state.cluster_id(), index: state.applied() }
    }

    fn is_foreign_to(self, cluster_id: u64) -> bool {
        self.cluster_id != 0 && cluster_id != 0 && self.cluster_id != cluster_id
    }
}

/// Version, history, and the index without its leading zeros.
impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&self.cluster_id.to_be_bytes());
        bytes.extend(self.index.to_be_bytes().into_iter().skip_while(|byte| *byte == 0));
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Token {
    type Err = &'static str;

    /// Accepts only the exact form that [`Display`](fmt::Display) writes.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const NONE: &str = "it is not a session token of a node";
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| NONE)?;
        let (version, rest) = bytes.split_first().ok_or(NONE)?;
        if *version != VERSION {
            return Err("this node does not support its version");
        }
        let (cluster_id, index) = rest.split_first_chunk().ok_or(NONE)?;
        if index.len() > size_of::<u64>() || index.first() == Some(&0) {
            return Err(NONE);
        }
        let index = index.iter().fold(0, |index, byte| index << 8 | u64::from(*byte));
        Ok(Self { cluster_id: u64::from_be_bytes(*cluster_id), index })
    }
}

/// The token of a request, if it has one.
///
/// # Errors
///
/// The header contains something else, or occurs more than once.
pub fn of(headers: &HeaderMap) -> Result<Option<Token>, Problem> {
    let mut values = headers.get_all(HEADER).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid("the request has it more than once"));
    }
    let token = value.to_str().map_err(|_| "it is not text").and_then(str::parse);
    token.map(Some).map_err(invalid)
}

fn invalid(why: &str) -> Problem {
    let problem = Problem::new(Code::InvalidHeader, format!("{NAME} cannot be used: {why}")).field(NAME);
    problem.hint("Send the value of the last answer unchanged, or omit the header to start a new session.")
}

/// Waits until this node has applied everything that the client has seen. With `wait` false, for routes that show no
/// replicated state, this only checks that the token belongs to this cluster.
///
/// # Errors
///
/// The token belongs to another cluster, or the wait exceeds the read deadline.
pub async fn follow(api: &Api, seen: Token, wait: bool) -> Result<(), Problem> {
    known(api, seen)?;
    if wait {
        reach(api, seen.index, NAME).await?;
        // Checked again, because a node that had applied nothing did not know its history before.
        known(api, seen)?;
    }
    Ok(())
}

fn known(api: &Api, seen: Token) -> Result<(), Problem> {
    if seen.is_foreign_to(api.client().read(|state| state.cluster_id())) {
        let problem = Problem::new(Code::ForeignSession, format!("{NAME} is from another cluster"));
        return Err(problem.field(NAME));
    }
    Ok(())
}

/// The token for a response, from the state of this node (`here`) and the token of the request (`seen`).
pub fn next(here: Token, seen: Option<Token>) -> Token {
    match seen {
        Some(seen) if !seen.is_foreign_to(here.cluster_id) => {
            Token { cluster_id: here.cluster_id.max(seen.cluster_id), index: here.index.max(seen.index) }
        }
        _ => here,
    }
}

/// Whether a token has a lower index than another one of the same history.
pub fn is_older(token: &str, other: &str) -> bool {
    match (token.parse::<Token>(), other.parse::<Token>()) {
        (Ok(token), Ok(other)) => !token.is_foreign_to(other.cluster_id) && token.index < other.index,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(tokens: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for token in tokens {
            headers.append(HEADER, token.parse().unwrap());
        }
        headers
    }

    #[test]
    fn tokens_are_short_and_survive_a_round_trip() {
        for index in [0, 1, 255, 256, 1 << 40, u64::MAX] {
            let token = Token { cluster_id: 0x1234_5678_9abc_def0, index };
            let text = token.to_string();
            assert_eq!(text.parse(), Ok(token), "{text}");
            assert!(text.len() <= 23, "{text}");
        }
        assert_eq!(Token { cluster_id: 1, index: 300 }.to_string(), "AQAAAAAAAAABASw");
    }

    #[test]
    fn invalid_tokens_are_refused_with_the_headers_name() {
        let long = "A".repeat(4_096);
        for text in ["", "x", "latest", "AQ", "AgAAAAAAAAABASw", "AQAAAAAAAAABAAE", "AQAAAAAAAAABASw=", "123456", &long]
        {
            let problem = of(&asked(&[text])).unwrap_err();
            assert_eq!((problem.code, problem.field.as_deref()), (Code::InvalidHeader, Some(NAME)), "{text:?}");
            assert!(problem.hint.is_some());
        }
        let twice = of(&asked(&["AQAAAAAAAAABASw", "AQAAAAAAAAABASw"])).unwrap_err();
        assert!(twice.detail.contains("more than once"), "{}", twice.detail);
        assert_eq!(of(&HeaderMap::new()).unwrap(), None);
    }

    #[test]
    fn tokens_of_one_history_have_an_order() {
        let token = |cluster_id, index| Token { cluster_id, index }.to_string();
        assert!(is_older(&token(1, 5), &token(1, 6)));
        assert!(!is_older(&token(1, 6), &token(1, 6)));
        assert!(!is_older(&token(2, 5), &token(1, 6)), "the other token is from before a restore");
        assert!(!is_older("", &token(1, 6)));
    }

    #[test]
    fn a_session_never_goes_back() {
        let here = Token { cluster_id: 9, index: 100 };
        let next = |seen: Token| super::next(here, Some(seen));
        assert_eq!(next(Token { cluster_id: 9, index: 70 }), here);
        assert_eq!(next(Token { cluster_id: 9, index: 170 }), Token { cluster_id: 9, index: 170 });
        assert_eq!(next(Token { cluster_id: 0, index: 3 }), here, "a token from before the cluster had an id");
        assert_eq!(next(Token { cluster_id: 8, index: 170 }), here, "a token of another cluster is ignored");
        assert_eq!(super::next(here, None), here);
        let young = Token { cluster_id: 0, index: 1 };
        let seen = Token { cluster_id: 9, index: 170 };
        assert_eq!(super::next(young, Some(seen)), seen, "a node that has applied nothing keeps the client's token");
    }
}
