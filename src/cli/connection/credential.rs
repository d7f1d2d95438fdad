//! The token that calls show, and which nodes may see it.
//!
//! The first of these counts: the file of `--token-file` or CIRO_TOKEN_FILE, the variable CIRO_TOKEN, and what `login`
//! stored. No flag takes the text of a token, because every user of a machine can read the flags of its processes.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use ciro_base::operator_files::{check_path, mode_open_to_all, stdin};
use ciro_base::text_input::{bare, decode, without_line_end};
use parking_lot::Mutex;
use reqwest::Url;
use reqwest::header::HeaderValue;

use super::known_members::peer_id;
use super::login_file::Login;
use super::{node_url, tls};
use crate::DEFAULT_NODE;
use crate::error::Failure;
use crate::terminal::output::say;

/// Number of bytes that are read of a token's file. A token has about 70.
const FILE_MAX: u64 = 4_096;

const FORM: &str = "expected one line that begins with ciro_t_, as `token create` printed it";

/// A token, and the nodes that it is for.
#[derive(Debug)]
pub struct Credential {
    /// The value of the `Authorization` header. It is marked as sensitive, so `Debug` does not show it.
    header: Mutex<HeaderValue>,
    /// The token's file, which may get another token while the command runs.
    file: Option<PathBuf>,
    /// The only nodes that may see the token. `None`: every node that was named.
    only: Option<Vec<Url>>,
}

impl Credential {
    /// The token in the file or, if no file is named, in the variable. Empty texts count as not set.
    ///
    /// # Errors
    ///
    /// The file can not be read, or there is no token.
    pub fn given(file: Option<&str>, variable: Option<&str>) -> Result<Option<Self>, Failure> {
        let is_set = |text: &&str| !text.trim().is_empty();
        if let Some(path) = file.filter(is_set) {
            let path = without_line_end(path);
            if tidy(path).starts_with("ciro_t_") && !Path::new(path).exists() {
                return Err(Failure::usage("the name of the token file is a token").hint("set CIRO_TOKEN instead"));
            }
            check_path(path).map_err(|problem| Failure::usage(format!("token file {path:?} {problem}")))?;
            return Self::of_file(Path::new(path)).map(Some);
        }
        let Some(text) = variable.filter(is_set) else { return Ok(None) };
        let header = bearer(text).ok_or_else(|| Failure::usage("CIRO_TOKEN does not contain a token").hint(FORM))?;
        Ok(Some(Self { header: Mutex::new(header), file: None, only: None }))
    }

    fn of_file(path: &Path) -> Result<Self, Failure> {
        let cannot = |error: std::io::Error| cannot_read(path, &error);
        if ciro_base::operator_files::is_stdin(path) {
            return Ok(Self { header: Mutex::new(read(stdin().map_err(cannot)?, path)?), file: None, only: None });
        }
        let file = File::open(path).map_err(cannot)?;
        let header = read(&file, path)?;
        if mode_open_to_all(&file).map_err(cannot)?.is_some() {
            let shown = path.display();
            say(&format!("warning: every user of this machine can read the token: run `chmod o= {shown}`"));
        }
        // A pipe, as created by `<(…)` in a shell, can be read only once.
        let is_regular = file.metadata().map_err(cannot)?.is_file();
        Ok(Self { header: Mutex::new(header), file: is_regular.then(|| path.to_owned()), only: None })
    }

    /// The token that `login` stored, for the nodes that it was stored with and those that they have named. It is also
    /// for the nodes in `named`, if each of them must prove one of these peer ids.
    ///
    /// # Errors
    ///
    /// The file was changed, and has no token or no URL.
    pub fn of_login(login: &Login, named: &[String]) -> Result<Self, Failure> {
        let header = bearer(login.token.expose());
        let header = header.ok_or_else(|| Failure::usage("the stored token is damaged").hint("repeat `login`"))?;
        let mut urls = [&login.urls()[..], login.follower().urls()].concat();
        let ids: Vec<_> = urls.iter().filter_map(|url| peer_id(url)).collect();
        if named.iter().all(|url| peer_id(url).is_some_and(|id| ids.contains(&id))) {
            urls.extend_from_slice(named);
        }
        let mut nodes = urls.iter().map(|url| node_url::parse(url)).collect::<Result<Vec<_>, _>>()?;
        // The client removes peer ids from the URLs of its nodes.
        tls::take_peer_ids(&mut nodes)?;
        Ok(Self { header: Mutex::new(header), file: None, only: Some(nodes) })
    }

    /// The header for a node, if the token is for that node.
    pub fn header_for(&self, node: &Url) -> Option<HeaderValue> {
        let is_for_node = self.only.as_ref().is_none_or(|only| only.contains(node));
        is_for_node.then(|| self.header.lock().clone())
    }

    /// The header, for a client of its own that calls only nodes which may see the token.
    pub fn into_header(self) -> HeaderValue {
        self.header.into_inner()
    }

    /// Reads the file again after a node has refused a token. `None` if the file has no other token. If the file can
    /// not be read any more, the node's answer is the more useful error.
    pub fn renewed(&self, refused: &HeaderValue) -> Option<HeaderValue> {
        let path = self.file.as_ref()?;
        let newer = read(&File::open(path).ok()?, path).ok().filter(|newer| newer != refused)?;
        *self.header.lock() = newer.clone();
        Some(newer)
    }
}

/// The nodes to call, and the token for them. `stored` reads what `login` stored; it is called only if the nodes or the
/// token were not named.
///
/// # Errors
///
/// Those of `stored`, or what it read is damaged.
pub fn choose(
    named: Vec<String>,
    given: Option<Credential>,
    stored: impl FnOnce() -> Result<Option<Login>, Failure>,
) -> Result<(Vec<String>, Option<Credential>), Failure> {
    if !named.is_empty() && given.is_some() {
        return Ok((named, given));
    }
    let Some(login) = stored()? else {
        let nodes = if named.is_empty() { vec![DEFAULT_NODE.to_owned()] } else { named };
        return Ok((nodes, given));
    };
    let credential = match given {
        Some(given) => given,
        None => Credential::of_login(&login, &named)?,
    };
    let nodes = if named.is_empty() { login.urls() } else { named };
    Ok((nodes, Some(credential)))
}

fn read(file: impl Read, path: &Path) -> Result<HeaderValue, Failure> {
    let mut bytes = vec![];
    file.take(FILE_MAX).read_to_end(&mut bytes).map_err(|error| cannot_read(path, &error))?;
    let shown = path.display();
    let text = decode(&bytes).map_err(|error| Failure::usage(format!("token file {shown}: {error}")))?;
    bearer(&text).ok_or_else(|| Failure::usage(format!("{shown} does not contain a token")).hint(FORM))
}

fn cannot_read(path: &Path, error: &std::io::Error) -> Failure {
    Failure::usage(format!("read token file {}: {error}", ciro_base::operator_files::shown_path(path).display()))
}

/// A token without what files, variables and copies may have around it: line ends, spaces, quotes, a byte-order mark.
pub fn tidy(text: &str) -> &str {
    bare(text.trim_start_matches('\u{feff}'))
}

/// The header for a token. `None` if the text can not be one. The node tells whether the token is complete and valid.
fn bearer(text: &str) -> Option<HeaderValue> {
    let token = tidy(text);
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }
    let mut header = HeaderValue::from_str(&format!("Bearer {token}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

#[cfg(test)]
mod tests {
    use ciro_base::secret::Secret;

    use super::*;

    fn shown(credential: &Credential, node: &str) -> Option<String> {
        let header = credential.header_for(&node_url::parse(node).unwrap())?;
        Some(header.to_str().unwrap().to_owned())
    }

    fn login() -> Login {
        Login::new(vec!["http://a:1".to_owned()], Secret::new("of-login"))
    }

    #[test]
    fn the_file_wins_over_the_variable_and_both_over_the_login() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "of-file\n").unwrap();
        let path = file.path().to_str();
        for (file, variable, expected) in [
            (path, Some("of-variable"), "Bearer of-file"),
            (None, Some("of-variable"), "Bearer of-variable"),
            (Some(""), Some(" \"of-variable\"\r\n"), "Bearer of-variable"),
            (None, Some(""), "Bearer of-login"),
            (None, None, "Bearer of-login"),
        ] {
            let given = Credential::given(file, variable).unwrap();
            let (nodes, credential) = choose(vec![], given, || Ok(Some(login()))).unwrap();
            assert_eq!((nodes, shown(&credential.unwrap(), "a:1")), (vec!["http://a:1".into()], Some(expected.into())));
        }
        let (nodes, credential) = choose(vec![], None, || Ok(None)).unwrap();
        assert!(nodes == [DEFAULT_NODE] && credential.is_none());
    }

    #[test]
    fn a_stored_token_is_for_its_own_node_and_a_given_one_for_all() {
        let named = vec!["http://a:1".to_owned(), "http://b:1".to_owned()];
        let (nodes, stored) = choose(named.clone(), None, || Ok(Some(login()))).unwrap();
        assert_eq!(nodes, named);
        let stored = stored.unwrap();
        assert_eq!(shown(&stored, "http://a:1/").as_deref(), Some("Bearer of-login"));
        for other in ["http://b:1", "https://a:1", "http://a:2", "http://a:1/below"] {
            assert_eq!(shown(&stored, other), None, "{other}");
        }
        let given = Credential::given(None, Some("t")).unwrap();
        let (_, given) = choose(named, given, || panic!("nothing is missing")).unwrap();
        assert_eq!(shown(&given.unwrap(), "http://b:1").as_deref(), Some("Bearer t"));
    }

    #[test]
    fn a_stored_token_follows_its_peer_id_to_another_address() {
        let url = |key: u8, host: &str| format!("https://{}@{host}", ciro_domain::PeerId([key; 32]));
        let login = Login::new(vec![url(1, "a")], Secret::new("t"));
        let is_sent = |named: &[String]| shown(&Credential::of_login(&login, named).unwrap(), "https://b").is_some();
        assert!(is_sent(&[url(1, "b")]));
        assert!(!is_sent(&[url(2, "b")]) && !is_sent(&["https://b".to_owned()]));
        assert!(!is_sent(&[url(1, "b"), url(2, "c")]), "the client would accept the second id at both addresses");
    }

    #[test]
    fn a_file_is_read_as_people_save_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let utf16: Vec<u8> = "\u{feff}t\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [b"t".as_slice(), b"t\n", b"\xef\xbb\xbft\r\n", b" 't' \n\n", &utf16] {
            std::fs::write(file.path(), bytes).unwrap();
            let read = Credential::given(file.path().to_str(), None).unwrap().unwrap();
            assert_eq!(shown(&read, "a").as_deref(), Some("Bearer t"), "{bytes:?}");
        }
        for bytes in [b"".as_slice(), b"\n", b"two words", b"a\nb", b"t\xf6"] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(Credential::given(file.path().to_str(), None).unwrap_err().code(), 2, "{bytes:?}");
        }
        assert!(Credential::given(Some("~/token"), None).unwrap_err().message.contains("only a shell"));
        assert_eq!(Credential::given(Some("/no/such/file"), None).unwrap_err().code(), 2);
    }

    #[test]
    fn no_message_shows_a_token() {
        let credential = Credential::given(None, Some("hunter2")).unwrap().unwrap();
        assert!(!format!("{credential:?} {:?}", login()).contains("hunter2"));
        assert!(!Credential::given(Some("ciro_t_1_hunter2"), None).unwrap_err().to_string().contains("hunter2"));
        assert!(!Credential::given(None, Some("hunter2 x")).unwrap_err().to_string().contains("hunter2"));
    }
}
