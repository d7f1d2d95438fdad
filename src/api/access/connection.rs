//! Connections: facts about the caller, and the end of a connection when its caller's access ends.

use std::net::IpAddr;
use std::time::Duration;

use ciro_consensus as consensus;
use ciro_domain::access::{Caller, ClientId, Identity, Token, TokenId};
use ciro_domain::{Digest, State};
use parking_lot::Mutex;
use warp::http::HeaderValue;

use super::need::{Need, Scope, decide};
use super::{Options, parse_token};
use crate::problem::Problem;
use crate::server::arrival::Arrival;
use crate::server::newcomers::Newcomer;
use crate::server::pools::{Holder, Permit, Pool};
use crate::server::web_socket::Upgrade;

/// How often open connections are compared with the state.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// One connection to the API.
#[derive(Debug, Default)]
pub struct Connection {
    /// `None` for the socket.
    pub address: Option<IpAddr>,
    /// Whether the client is a program on this machine.
    pub is_local: bool,
    pub is_tls: bool,
    /// Whether the client has shown a certificate that the node accepts.
    pub has_certificate: bool,
    /// The user at the other end of the socket.
    pub local_user: Option<u32>,
    /// The caller of the current request, what its route needs, and the jobs that the caller can see.
    current: Mutex<Option<(Caller, Need, Scope)>>,
    /// The last token that was shown, by the hash of its header.
    shown: Mutex<Option<(blake3::Hash, (TokenId, Digest))>>,
    /// The client of the last valid token.
    client: Mutex<Option<(Box<str>, ClientId)>>,
    /// Present until the connection has a permit.
    pub newcomer: Mutex<Option<Newcomer>>,
    /// The connection's unit of the pool of connections, held by its last caller.
    permit: Mutex<Option<Permit>>,
    pub arrival: Arrival,
    pub upgrade: Upgrade,
}

impl Connection {
    pub fn from_address(address: IpAddr, is_local: bool) -> Self {
        Self { address: Some(address.to_canonical()), is_local, ..Self::default() }
    }

    pub fn from_local_user(user: u32) -> Self {
        Self { local_user: Some(user), is_local: true, ..Self::default() }
    }

    /// The id of the token in an `Authorization` header, and the digest of its secret. Clients repeat the header, and
    /// decoding it each time would take 2 % of a node's time. Whether the token is valid is never remembered.
    pub(super) fn token_in(&self, header: &HeaderValue) -> Result<(TokenId, Digest), &'static str> {
        let (hash, mut shown) = (blake3::hash(header.as_bytes()), self.shown.lock());
        match *shown {
            Some((last, token)) if last == hash => Ok(token),
            _ => parse_token(header).map(|secret| shown.insert((hash, (secret.id, secret.digest()))).1),
        }
    }

    /// The digest of the secret that was shown last.
    pub fn shown_secret(&self) -> Option<Digest> {
        self.shown.lock().map(|(_, (_, secret))| secret)
    }

    /// The id of a token's client, which is a digest too.
    pub(super) fn client_of(&self, token: &Token) -> ClientId {
        let mut last = self.client.lock();
        match &*last {
            Some((name, client)) if *name == token.client => *client,
            _ => last.insert((token.client.clone(), ClientId::of(&token.client))).1,
        }
    }

    /// Counts the connection for `holder`. If that is refused, the connection must be closed after the answer.
    pub fn count_for(&self, holder: Holder, connections: &Pool) -> Result<(), Problem> {
        let mut permit = self.permit.lock();
        if permit.as_ref().is_none_or(|permit| permit.holder() != holder) {
            *permit = None;
            *permit = Some(connections.take(holder)?);
            *self.newcomer.lock() = None;
        }
        Ok(())
    }

    /// The caller's identity, unless its token has got another secret since.
    fn proved(&self, identity: Identity, state: &State) -> Identity {
        let (Identity::Token(id), Some((_, (_, secret)))) = (identity, *self.shown.lock()) else { return identity };
        let is_proved = state.access().token(id).is_some_and(|token| token.is_proved_by(secret, state.now()));
        if is_proved { identity } else { Identity::Anonymous }
    }

    pub fn begin(&self, caller: Caller, need: Need, scope: Scope) {
        *self.current.lock() = Some((caller, need, scope));
    }

    /// Notes that the answer is complete. The end of its caller's access no longer matters: the next request on the
    /// connection may have another caller, for example behind a proxy.
    pub fn finish(&self) {
        *self.current.lock() = None;
    }

    /// Completes when the caller of the current request may not have the answer any more. So waits, event streams and
    /// downloads end with the token and the secret that they were opened with, and streams of all jobs end when the caller may see
    /// only its own.
    pub async fn access_ended(&self, client: &consensus::Handle, options: &Options) {
        loop {
            ciro_base::clock::tick(CHECK_EVERY).await;
            let current = *self.current.lock();
            let Some((caller, need, scope)) = current else { continue };
            if matches!(caller.identity, Identity::Local { .. }) {
                continue;
            }
            let allowed =
                client.read(|state| decide(state.access(), state.now(), need, self.proved(caller.identity, state)));
            if options.is_cut_off(client, need, caller.identity)
                || !allowed.is_ok_and(|now| now == scope || now == Scope::All)
            {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::access::TokenSecret;

    use super::*;

    #[test]
    fn every_request_of_a_connection_counts_with_its_own_token() {
        let (connection, id) = (Connection::default(), TokenId(Default::default()));
        for byte in [1, 1, 2, 1] {
            let token = TokenSecret { id, secret: [byte; 32] };
            let header = HeaderValue::try_from(format!("Bearer {token}")).unwrap();
            assert_eq!(connection.token_in(&header), Ok((id, token.digest())));
        }
        assert!(connection.token_in(&HeaderValue::from_static("Bearer wrong")).is_err());
    }
}
