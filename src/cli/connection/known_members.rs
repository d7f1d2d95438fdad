//! The members that a login has learned from its cluster, in a file beside the login.
//!
//! Invariants
//!
//! * Only a node that has proved its identity over TLS names members, and only their `https` URLs are kept.
//! * The login's own file is never rewritten. The members are ignored once that file has another token or other URLs.
//! * A failure to read or write the members fails no command.
//!
//! The Python package shares the file.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ciro_base::{clock, files};
use ciro_domain::{Digest, PeerId};
use parking_lot::Mutex;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::node_url;

/// In a request, it asks for the members. In the answer it has `ID URL…` for each, with commas between them.
pub const HEADER: &str = "X-Ciro-Members";

/// How often a command that runs for long asks again.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// As many as a cluster can have, and as an invitation has for one of them.
const MEMBERS_MAX: usize = 31;
const URLS_MAX: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownMembers {
    /// A digest of the login's token and URLs.
    login: String,
    /// The URLs of each member, by its peer id.
    members: BTreeMap<String, Vec<String>>,
    /// The URL that answered when another one could not be reached. Commands begin with it.
    first: Option<String>,
}

pub fn file(login: &Path) -> PathBuf {
    login.with_extension("members")
}

impl KnownMembers {
    pub fn read(file: &Path, token: &str, urls: &[String]) -> Self {
        let login = hex::encode(Digest::of(format!("{token} {}", urls.join(" ")).as_bytes()).0);
        let stored: Option<Self> = std::fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_valid = |known: &Self| known.members.values().flatten().all(|url| node_url::parse(url).is_ok());
        stored.filter(|known| known.login == login && is_valid(known)).unwrap_or(Self { login, ..Self::default() })
    }

    fn write(&self, file: &Path) -> io::Result<()> {
        let mut draft = tempfile::NamedTempFile::new_in(files::parent(file))?;
        draft.write_all(&serde_json::to_vec(self)?)?;
        draft.persist(file).map(drop).map_err(|failed| failed.error)
    }

    /// The URLs to call: those of `named` that are still of members, and then the spare ones. Also returns the number
    /// of the former, which is at least one.
    pub fn with_named(&self, named: &[String]) -> (Vec<String>, usize) {
        let has_left = |url: &String| peer_id(url).is_some_and(|id| !self.members.contains_key(&id.to_string()));
        let mut urls: Vec<String> = named.iter().filter(|url| !has_left(url)).cloned().collect();
        let remaining = urls.len();
        // Each member has its turn before any has a second one.
        for url in (0..URLS_MAX).flat_map(|place| self.members.values().filter_map(move |urls| urls.get(place))) {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        if urls.is_empty() { (named.to_vec(), named.len()) } else { (urls, remaining.max(1)) }
    }

    /// Takes the list of the node at `from`. A member keeps its URLs if that node knows none.
    fn learn(&mut self, from: &Url, list: &str) {
        let mut members = BTreeMap::new();
        for entry in list.split(',').take(MEMBERS_MAX) {
            let mut words = entry.split_whitespace();
            let Some(id) = words.next().filter(|id| id.parse::<PeerId>().is_ok()) else { return };
            let urls: Vec<String> = words.filter_map(|url| usable(url, id, from)).take(URLS_MAX).collect();
            let earlier = self.members.get(id).filter(|_| urls.is_empty()).cloned();
            members.insert(id.to_owned(), earlier.unwrap_or(urls));
        }
        self.members = members;
    }
}

pub fn peer_id(url: &str) -> Option<PeerId> {
    node_url::parse(url).ok()?.username().parse().ok()
}

/// The whole URL, if this machine can use it. A client checks either the peer ids of all its nodes, or their certificates.
fn usable(text: &str, id: &str, from: &Url) -> Option<String> {
    let url = node_url::parse(&text.replacen("://@", &format!("://{id}@"), 1)).ok()?;
    let user = if peer_id(from.as_str()).is_some() { id } else { "" };
    let is_reachable = !node_url::is_loopback(&url) || node_url::is_loopback(from);
    (url.scheme() == "https" && url.username() == user && is_reachable).then(|| node_url::without_credentials(&url))
}

/// Keeps the members of one login current while a command runs. Nodes are numbered as in `urls`.
#[derive(Debug)]
pub struct Follower {
    file: PathBuf,
    urls: Vec<String>,
    named: usize,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    known: KnownMembers,
    learned_at: Option<Instant>,
    has_failed: bool,
}

impl Follower {
    pub fn new(file: PathBuf, known: KnownMembers, named: &[String]) -> Self {
        let (urls, named) = known.with_named(named);
        Self { file, urls, named, state: Mutex::new(State { known, learned_at: None, has_failed: false }) }
    }

    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// The number of nodes before the spare ones.
    pub fn named(&self) -> usize {
        self.named
    }

    pub fn first(&self) -> usize {
        let state = self.state.lock();
        self.urls.iter().position(|url| Some(url) == state.known.first.as_ref()).unwrap_or(0)
    }

    /// Whether a node could not be reached, by this command or an earlier one.
    pub fn has_failed_over(&self) -> bool {
        let state = self.state.lock();
        state.has_failed || state.known.first.is_some()
    }

    pub fn wants_members(&self) -> bool {
        self.state.lock().learned_at.is_none_or(|at| at.elapsed() >= ASK_EVERY)
    }

    pub fn note_failure(&self) {
        self.state.lock().has_failed = true;
    }

    /// Notes that a node has served a call, with the header if it had one.
    pub fn note_answer(&self, node: usize, members: Option<&str>) {
        let mut state = self.state.lock();
        let before = state.known.clone();
        let from = node_url::parse(&self.urls[node]).ok().filter(|url| url.scheme() == "https");
        if let Some((from, members)) = from.zip(members) {
            state.known.learn(&from, members);
            state.learned_at = Some(clock::instant());
        }
        if state.has_failed {
            state.known.first = Some(self.urls[node].clone());
        }
        if state.known != before {
            // The directory may be read-only. Then the login works with the nodes that it has.
            let _ = state.known.write(&self.file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> PeerId {
        PeerId([n; 32])
    }

    fn url(n: u8, host: &str) -> String {
        format!("https://{}@{host}:8080", id(n))
    }

    /// Runs a command with the login, and returns the follower of the next one.
    fn after(file: &Path, named: &[String], command: impl Fn(&Follower)) -> Follower {
        let start = || Follower::new(file.to_owned(), KnownMembers::read(file, "token", named), named);
        command(&start());
        start()
    }

    #[test]
    fn a_login_gains_members_keeps_those_without_urls_and_loses_removed_ones() {
        let (file, named) = (tempfile::NamedTempFile::new().unwrap(), [url(1, "a")]);
        let told = |list: String| after(file.path(), &named, |it| it.note_answer(0, Some(&list)));
        let next = told(format!("{} https://@a:8080, {} https://@b:8080 https://@c:8080", id(1), id(2)));
        assert_eq!((next.urls(), next.named()), (&[url(1, "a"), url(2, "b"), url(2, "c")][..], 1));
        assert_eq!(told(format!("{}, {}", id(1), id(2))).urls(), next.urls());
        assert_eq!(told("no list".to_owned()).urls(), next.urls());
        assert_eq!(told(format!("{} https://@d:8080", id(2))).urls(), [url(2, "d")]);
        assert_eq!(KnownMembers::read(file.path(), "other token", &named).with_named(&named).0, named);
    }

    #[test]
    fn only_a_verified_node_names_members_and_only_urls_that_are_verified_alike() {
        let list =
            format!("{}, {} https://@127.0.0.1:8080 http://b https://b https://u:p@b https://@b:8080", id(1), id(2));
        for (named, learned) in [
            (url(1, "a"), vec![url(2, "b")]),
            (url(1, "localhost"), vec![url(2, "127.0.0.1"), url(2, "b")]),
            ("https://a".to_owned(), vec!["https://b".to_owned()]),
            ("http://a".to_owned(), vec![]),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let next = after(file.path(), &[named], |it| it.note_answer(0, Some(&list)));
            assert_eq!(next.urls()[1..], learned);
        }
    }

    #[test]
    fn commands_begin_with_the_node_that_answered_after_a_failure() {
        let (file, named) = (tempfile::NamedTempFile::new().unwrap(), [url(1, "a"), url(2, "b")]);
        assert_eq!(after(file.path(), &named, |it| it.note_answer(1, None)).first(), 0);
        let next = after(file.path(), &named, |it| {
            it.note_failure();
            it.note_answer(1, None);
        });
        assert_eq!(next.first(), 1);
    }
}
