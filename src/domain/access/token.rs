//! Tokens: the text that callers show, and what the state keeps of it.
//!
//! `ciro_t_ID_SECRET`, both in base 58: 8 bytes that name the token in lists and logs; 32 bytes that prove it,
//! followed by 4 bytes of checksum, so that an incomplete copy is recognised. The state keeps the SHA-256 of the 32
//! bytes. A slow hash is not needed, since nobody guesses 256 bits.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{ACCOUNTS_MAX, NAME_MAX, Rights};
use crate::basics::ids::Digest;
use crate::basics::time::Timestamp;

const TOKEN_PREFIX: &str = "ciro_t_";
const INVITATION_PREFIX: &str = "ciro_w_";

/// A token that is valid for at most this time is meant to end, so nobody is warned of that.
const SHORT_LIVED_MS: u64 = 30 * 86_400_000;

/// Longest text that is parsed.
const TEXT_MAX: usize = 128;

/// Names a token in lists, logs and the audit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 8]);

/// Names a client: a digest of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClientId(pub [u8; 8]);

impl ClientId {
    pub fn of(name: &str) -> Self {
        let Digest(digest) = Digest::of(&[b"ciro-client-v1\0".as_slice(), name.as_bytes()].concat());
        Self(std::array::from_fn(|at| digest[at]))
    }
}

/// On-chain accounts that jobs may name as their payer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Accounts {
    #[default]
    None,
    Any,
    Listed(Vec<Box<str>>),
}

impl Accounts {
    /// Addresses are compared as numbers in text: without regard to case and leading zeros.
    pub fn has(&self, address: &str) -> bool {
        let plain = |address: &str| {
            let digits = address.trim_start_matches("0x").trim_start_matches("0X").trim_start_matches('0');
            digits.to_ascii_lowercase()
        };
        match self {
            Self::None => false,
            Self::Any => true,
            Self::Listed(listed) => listed.iter().any(|known| plain(known) == plain(address)),
        }
    }

    pub(crate) fn is_sound(&self) -> bool {
        match self {
            Self::None | Self::Any => true,
            Self::Listed(listed) => {
                (1..=ACCOUNTS_MAX).contains(&listed.len()) && listed.iter().all(|account| account.len() <= 80)
            }
        }
    }
}

/// A token as the state keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: TokenId,
    pub name: Box<str>,
    pub digest: Digest,
    /// The secret before the last rotation, and until when it is valid.
    pub earlier: Option<(Digest, Timestamp)>,
    pub rights: Rights,
    /// The client that the token's jobs belong to.
    pub client: Box<str>,
    pub accounts: Accounts,
    /// Requests per second on each node.
    pub rate: Option<u32>,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    pub revoked_at: Option<Timestamp>,
}

impl Token {
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }

    /// When the token ended.
    pub fn ended_at(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked_at.or(self.expires_at.filter(|end| *end <= now))
    }

    /// The coming end of a valid token, unless it is short-lived.
    pub fn announced_end(&self, now: Timestamp) -> Option<Timestamp> {
        self.expires_at.filter(|end| self.ended_at(now).is_none() && end.since(self.created_at) > SHORT_LIVED_MS)
    }

    /// Whether this is the digest of the token's secret, or of that before its last rotation while it is still valid.
    pub fn is_proved_by(&self, shown: Digest, now: Timestamp) -> bool {
        // The digests of random secrets tell nothing about each other, so the time of the comparison does not matter.
        shown == self.digest || self.earlier.is_some_and(|(digest, until)| now < until && shown == digest)
    }
}

/// The whole token, as a caller shows it. `Debug` does not show the secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TokenSecret {
    pub id: TokenId,
    pub secret: [u8; 32],
}

impl TokenSecret {
    pub fn digest(&self) -> Digest {
        Digest::of(&[b"ciro-token-v1\0".as_slice(), &self.secret].concat())
    }
}

/// The text of the whole token: only for its user.
impl fmt::Display for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOKEN_PREFIX}{}_{}", self.id, with_checksum(&self.secret))
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOKEN_PREFIX}{}_…", self.id)
    }
}

impl FromStr for TokenSecret {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "not a token: expected ciro_t_ and what `token create` printed after it";
        let rest = text.trim().strip_prefix(TOKEN_PREFIX).filter(|rest| rest.len() <= TEXT_MAX).ok_or(wrong)?;
        let (id, secret) = rest.split_once('_').ok_or(wrong)?;
        let secret = checked(secret).ok_or("the token is incomplete or was changed: copy all of it")?;
        Ok(Self { id: id.parse().map_err(|_| wrong)?, secret })
    }
}

/// The secret that admits one worker. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WorkerInvitation(pub [u8; 32]);

impl WorkerInvitation {
    /// The invitation that nodes and workers derive from a secret which they share. It is in no state, and is not used up.
    pub fn of_shared_secret(secret: &str) -> Self {
        Self(Digest::of(&[b"ciro-worker-secret-v1\0", secret.as_bytes()].concat()).0)
    }

    /// The digest by which the state knows the invitation.
    pub fn id(&self) -> Digest {
        Digest::of(&[b"ciro-worker-invitation-v1\0".as_slice(), &self.0].concat())
    }
}

impl fmt::Display for WorkerInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{INVITATION_PREFIX}{}", with_checksum(&self.0))
    }
}

impl fmt::Debug for WorkerInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{INVITATION_PREFIX}…")
    }
}

impl FromStr for WorkerInvitation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "not an invitation for a worker: expected what `worker invite` printed, all of it";
        let rest = text.trim().strip_prefix(INVITATION_PREFIX).filter(|rest| rest.len() <= TEXT_MAX).ok_or(wrong)?;
        checked(rest).map(Self).ok_or(wrong)
    }
}

fn with_checksum(secret: &[u8; 32]) -> String {
    let sum = Digest::of(secret);
    bs58::encode([secret.as_slice(), &sum.0[..4]].concat()).into_string()
}

fn checked(text: &str) -> Option<[u8; 32]> {
    let bytes = bs58::decode(text).into_vec().ok()?;
    let (secret, sum) = bytes.split_first_chunk::<32>()?;
    (Digest::of(secret).0[..4] == *sum).then_some(*secret)
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&bs58::encode(self.0).into_string())
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TokenId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "not the id of a token: see `token list`";
        if text.len() > TEXT_MAX {
            return Err(wrong);
        }
        let bytes = bs58::decode(text).into_vec().map_err(|_| wrong)?;
        Ok(Self(bytes.try_into().map_err(|_| wrong)?))
    }
}

impl Serialize for TokenId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for TokenId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
        } else {
            <[u8; 8]>::deserialize(deserializer).map(Self)
        }
    }
}

/// Whether the name of a token or a client can be stored and shown.
pub fn is_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_back_from_its_text_and_an_incomplete_copy_is_named() {
        let token = TokenSecret { id: TokenId([7; 8]), secret: [9; 32] };
        let text = token.to_string();
        assert_eq!(text.parse(), Ok(token));
        assert_eq!(format!(" {text}\n").parse(), Ok(token));
        assert!(text[..text.len() - 3].parse::<TokenSecret>().unwrap_err().contains("incomplete"));
        assert!("hunter2".parse::<TokenSecret>().unwrap_err().contains("not a token"));
        assert!(!format!("{token:?}").contains(&text[20..]), "the secret must not be logged");

        let invitation = WorkerInvitation([3; 32]);
        assert_eq!(invitation.to_string().parse(), Ok(invitation));
        assert!(text.parse::<WorkerInvitation>().is_err());
    }

    #[test]
    fn accounts_are_compared_as_numbers() {
        let listed = Accounts::Listed(vec!["0x00AB".into()]);
        assert!(listed.has("0xab") && listed.has("0x0ab") && !listed.has("0xabc"));
        assert!(Accounts::Any.has("0x1") && !Accounts::None.has("0x1"));
    }
}
