//! A person's invitation: one line with the nodes of a cluster, and up to two secrets that each work once.
//!
//! `ciro_j_` is followed by these bytes in base 58. The Python package reads them too.
//!
//! ```text
//! flags u8 · worker's secret 32 (flag 1) · client's secret 32 (flag 2) · node* · first 4 bytes of the SHA-256 of all that
//! node = key of its peer id 32 · length u8 · its addresses, with spaces between them
//! ```
//!
//! An address is a multiaddr of the mesh, or a URL of the API. `https://@HOST` stands for `https://PEER_ID@HOST`.

use std::fmt;
use std::str::FromStr;

use super::{TokenId, TokenSecret, WorkerInvitation};
use crate::basics::ids::{Digest, NodeId, PeerId};

pub const INVITATION_PREFIX: &str = "ciro_j_";

const HAS_WORKER: u8 = 1;
const HAS_CLIENT: u8 = 2;

/// Longest text that is parsed. Decoding base 58 takes quadratic time.
const TEXT_MAX: usize = 4_000;

/// The pieces into which a line may be broken, and the lines of one text that are read.
const PIECES_MAX: usize = 128;
const LINES_MAX: usize = 8;

const DAMAGED: &str = "the invitation is incomplete or was changed: copy all of it";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    pub worker: Option<WorkerInvitation>,
    pub client: Option<ClientSecret>,
    pub nodes: Vec<NodeAddresses>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    pub id: NodeId,
    /// In the form that the line has. Those beyond 255 bytes are left out of it.
    pub addresses: Vec<String>,
}

/// The secret that is exchanged for one token. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClientSecret(pub [u8; 32]);

impl ClientSecret {
    /// The id of its [ticket](super::Ticket).
    pub fn id(&self) -> Digest {
        Digest::of(&[b"ciro-client-invitation-v1\0".as_slice(), &self.0].concat())
    }

    /// The token for a client that has chosen `key`. So a client that has lost the answer can ask again, and nobody else.
    pub fn token(&self, key: &[u8; 32]) -> TokenSecret {
        let derived = |purpose: &[u8]| Digest::of(&[purpose, &self.0, key].concat()).0;
        let id = derived(b"ciro-invited-token-id-v1\0");
        TokenSecret { id: TokenId(std::array::from_fn(|at| id[at])), secret: derived(b"ciro-invited-token-v1\0") }
    }
}

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientSecret(…)")
    }
}

impl NodeAddresses {
    /// The URLs of the node's API.
    pub fn urls(&self) -> impl Iterator<Item = String> {
        let urls = self.addresses.iter().filter(|address| !address.starts_with('/'));
        urls.map(|url| url.replacen("://@", &format!("://{}@", self.id), 1))
    }

    /// The node's multiaddrs, with its peer id.
    pub fn multiaddrs(&self) -> impl Iterator<Item = String> {
        let multiaddrs = self.addresses.iter().filter(|address| address.starts_with('/'));
        multiaddrs.map(|address| format!("{address}/p2p/{}", self.id))
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        let mut text = String::new();
        for address in &self.addresses {
            let longer = if text.is_empty() { address.clone() } else { format!("{text} {address}") };
            if longer.len() <= usize::from(u8::MAX) {
                text = longer;
            }
        }
        bytes.extend(self.id.0);
        bytes.extend(u8::try_from(text.len()));
        bytes.extend(text.bytes());
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let id = PeerId(take(bytes)?);
        let [length] = take(bytes)?;
        let text = str::from_utf8(bytes.split_off(..usize::from(length))?).ok()?;
        let addresses = text.split_whitespace().map(str::to_owned).collect();
        (!text.chars().any(char::is_control)).then_some(Self { id, addresses })
    }
}

impl Invitation {
    fn read(flags: u8, mut bytes: &[u8]) -> Option<Self> {
        let mut secret = |flag: u8| if flags & flag == 0 { Some(None) } else { take(&mut bytes).map(Some) };
        let worker = secret(HAS_WORKER)?.map(WorkerInvitation);
        let client = secret(HAS_CLIENT)?.map(ClientSecret);
        let mut nodes = vec![];
        while !bytes.is_empty() {
            nodes.push(NodeAddresses::read(&mut bytes)?);
        }
        (!nodes.is_empty()).then_some(Self { worker, client, nodes })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// The whole line: only for the invited person.
impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![self.worker.map_or(0, |_| HAS_WORKER) | self.client.map_or(0, |_| HAS_CLIENT)];
        bytes.extend(self.worker.iter().flat_map(|secret| secret.0));
        bytes.extend(self.client.iter().flat_map(|secret| secret.0));
        self.nodes.iter().for_each(|node| node.write(&mut bytes));
        let sum = Digest::of(&bytes);
        bytes.extend(&sum.0[..4]);
        write!(f, "{INVITATION_PREFIX}{}", bs58::encode(bytes).into_string())
    }
}

/// Finds the line inside a mail or a chat message. Those break, quote and escape it, so only its checksum shows its end.
impl FromStr for Invitation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (letters, ends) = letters_of(text);
        let starts = Vec::from_iter(letters.match_indices(INVITATION_PREFIX).map(|(at, prefix)| at + prefix.len()));
        if starts.is_empty() {
            return Err("this is not an invitation: expected the line that `invite` printed, ciro_j_…");
        }
        let found =
            Vec::from_iter(starts.iter().take(LINES_MAX).filter_map(|start| checked_bytes(&letters, *start, &ends)));
        let (&flags, content) = found.first().and_then(|bytes| bytes.split_first()).ok_or(DAMAGED)?;
        if found.iter().any(|other| *other != found[0]) {
            return Err("the text has several invitations: copy only one");
        } else if flags > HAS_WORKER | HAS_CLIENT {
            return Err("the invitation is from a newer version: upgrade this program");
        }
        Self::read(flags, content).ok_or(DAMAGED)
    }
}

/// The letters, digits and underscores of a text, and the places among them at which a word ends.
fn letters_of(text: &str) -> (String, Vec<usize>) {
    let (mut letters, mut ends) = (String::new(), Vec::new());
    for letter in text.chars().chain([' ']) {
        if !letter.is_ascii_alphanumeric() && ends.last() != Some(&letters.len()) {
            ends.push(letters.len());
        }
        letters.extend(Some(letter).filter(|letter| letter.is_ascii_alphanumeric() || *letter == '_'));
    }
    (letters, ends)
}

/// The bytes from `start` to the first end at which their checksum is right, without that.
fn checked_bytes(letters: &str, start: usize, ends: &[usize]) -> Option<Vec<u8>> {
    let near = ends.iter().filter(|end| (start..=start + TEXT_MAX).contains(end)).take(PIECES_MAX);
    near.map_while(|end| bs58::decode(&letters[start..*end]).into_vec().ok()).find_map(|bytes| {
        let (bytes, sum) = bytes.split_last_chunk::<4>()?;
        (Digest::of(bytes).0[..4] == *sum).then(|| bytes.to_vec())
    })
}

impl Invitation {
    /// Whether the text has the start of an invitation, whole or not. Such a text must not be shown, or used as a host.
    pub fn is_in(text: &str) -> bool {
        letters_of(text).0.contains(INVITATION_PREFIX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn invitations() -> impl Strategy<Value = Invitation> {
        let addresses = prop::collection::vec("(/|https://@)[a-z0-9./:]{1,40}", 0..5);
        let node =
            (any::<[u8; 32]>(), addresses).prop_map(|(id, addresses)| NodeAddresses { id: PeerId(id), addresses });
        (any::<Option<[u8; 32]>>(), any::<Option<[u8; 32]>>(), prop::collection::vec(node, 1..4)).prop_map(
            |(worker, client, nodes)| Invitation {
                worker: worker.map(WorkerInvitation),
                client: client.map(ClientSecret),
                nodes,
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_line_is_read_when_it_is_broken_and_refused_when_it_is_cut(invitation in invitations(), at: prop::sample::Index) {
            let text = invitation.to_string();
            let (start, rest) = text.split_at(at.index(text.len()));
            prop_assert_eq!(format!(" {start}\r\n{rest}\n").parse(), Ok(invitation));
            prop_assert!(start.parse::<Invitation>().is_err());
        }

        #[test]
        fn a_line_is_found_inside_a_message(invitation in invitations(), other in invitations(), at: prop::sample::Index) {
            let line = invitation.to_string();
            let (start, rest) = line.split_at(at.index(line.len()));
            for text in [
                format!("`{line}`"),
                format!("Hi Ben, run\n> {start}\n> {rest}\nBest\nAna"),
                format!("It begins with ciro_j_: “{line}”. Again: _{line}_"),
                format!("{start}=\r\n{rest}").replace('_', "\\_"),
            ] {
                prop_assert!(Invitation::is_in(&text));
                prop_assert_eq!(text.parse::<Invitation>(), Ok(invitation.clone()), "{}", text);
            }
            let two = format!("{line}\n{other}");
            prop_assert_eq!(two.parse::<Invitation>().is_ok(), other == invitation);
        }
    }

    #[test]
    fn addresses_get_the_peer_id_and_secrets_stay_out_of_logs() {
        let addresses = ["https://@a:8080", "https://b", "/dns/a/tcp/4001"].map(str::to_owned).into();
        let node = NodeAddresses { id: PeerId([1; 32]), addresses };
        assert_eq!(Vec::from_iter(node.urls()), [format!("https://{}@a:8080", node.id), "https://b".to_owned()]);
        assert_eq!(Vec::from_iter(node.multiaddrs()), [format!("/dns/a/tcp/4001/p2p/{}", node.id)]);
        assert!(!format!("{:?}", ClientSecret([77; 32])).contains("77"));
    }
}
