//! Recognizes credentials by a file's name and by its text. The Python package has the same rules in `_credentials.py`.
//!
//! A finding stops an upload, so the patterns take only what is hardly anything else. Placeholders such as `${TOKEN}`
//! pass.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::LazyLock;

use regex::bytes::Regex;

use super::ignore::{self, Pattern};

/// No worker writes these either.
const PRIVATE: &str = ".git .env .env.* .envrc .netrc .ssh .aws id_rsa id_ecdsa id_ed25519";
const OTHER_NAMES: &str = "*.env _netrc id_dsa .gnupg .kube .kaggle kaggle.json .pypirc .npmrc .git-credentials .pgpass \
    .s3cfg .boto .vault-token .comet.config rclone.conf credentials.json client_secret*.json service[-_]account*.json \
    secrets.json secrets.toml secrets.yaml secrets.yml";

/// The directories of data and of packages.
const UNSEARCHED: [&str; 6] = ["data", "dataset", "datasets", "site-packages", "dist-packages", "node_modules"];
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// A file with a NUL in so many first bytes is no text.
const HEAD_BYTES: u64 = 4096;

const KEYS: [&str; 9] = [
    r"\A-----BEGIN [A-Z ]*PRIVATE KEY",
    r"-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----(?:\s|\\[rn])*(?:[A-Za-z0-9+/]{16}|Proc-Type:|Version:)",
    r"\bhf_[A-Za-z0-9]{30,}\b",
    r"\bsk-(?:(?:proj|ant|svcacct)-[\w-]{40}|[A-Za-z0-9]{48}\b)",
    r"\bgh[pousr]_[A-Za-z0-9]{36}\b",
    r"github_pat_\w{60}",
    r"glpat-[\w-]{20}",
    r"ciro_t_[A-Za-z0-9]{8,}_[A-Za-z0-9]{40}",
    r#"(?:secret_access_key|SECRET_ACCESS_KEY)["']?\s*[=:]\s*["']?[A-Za-z0-9/+]{40}"#,
];

static KEY: LazyLock<Regex> = LazyLock::new(|| regex(&KEYS.join("|")));
static URL: LazyLock<Regex> =
    LazyLock::new(|| regex(r"://[\w.%+@~-]*:(?:[\w.~!&+=^:-]|%[0-9A-Fa-f]{2})[\w.~!&+=^:%$*-]*@(?:\[::1\]|[\w.-]*)"));
/// A URL with a placeholder, or one of the loopback.
static HARMLESS: LazyLock<Regex> = LazyLock::new(|| {
    regex(r"(?i)^://[^:]*:((your|my)[-_]?)?pass(word)?@|@(([\w.-]+\.)?localhost|127(\.\d+){3}|\[::1\])$")
});
static ANNEX: LazyLock<Regex> = LazyLock::new(|| regex(r"/\.git/(?:modules/.+/)?annex/objects/"));

#[expect(clippy::expect_used, reason = "the expressions are constants")]
fn regex(expression: &str) -> Regex {
    Regex::new(&format!("(?-u){expression}")).expect("a valid expression")
}

/// The patterns of all names, below `base`.
pub fn names_below(base: &Path) -> Vec<Pattern> {
    [patterns_of(PRIVATE, base), patterns_of(OTHER_NAMES, base)].concat()
}

/// Whether a relative path has a part that no worker may write.
pub fn is_private(path: &Path) -> bool {
    // Some disks ignore the case of names.
    has_any(&patterns_of(PRIVATE, Path::new("")), Path::new(&path.as_os_str().to_ascii_lowercase()))
}

/// Whether any part of a path is one of the names.
pub fn has_name(path: &Path) -> bool {
    is_private(path) || has_any(&patterns_of(OTHER_NAMES, Path::new("")), path)
}

/// Whether a link leads to one of the names. The store of git-annex has data, although it lies in `.git`.
pub fn are_behind(link: &Path) -> bool {
    let target = link.canonicalize().unwrap_or_default();
    let target = ANNEX.replace(target.as_os_str().as_encoded_bytes(), b"/");
    has_name(Path::new(&*String::from_utf8_lossy(&target)))
}

pub fn is_searched(directory: &Path) -> bool {
    !directory.iter().any(|part| UNSEARCHED.iter().any(|name| part.eq_ignore_ascii_case(name)))
}

/// False for a file that is large or binary.
pub fn are_in_file(path: &Path, size: u64) -> io::Result<bool> {
    if size == 0 || size > TEXT_BYTES_MAX {
        return Ok(false);
    }
    let mut file = File::open(path)?;
    let mut text = vec![];
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut text)?;
    // PowerShell writes UTF-16.
    let is_utf16 = text.starts_with(b"\xff\xfe");
    if text.contains(&0) && !is_utf16 {
        return Ok(false);
    }
    file.take(TEXT_BYTES_MAX).read_to_end(&mut text)?;
    let text = if is_utf16 { ciro_base::text_input::as_utf8(text) } else { text };
    Ok(KEY.is_match(&text) || URL.find_iter(&text).any(|url| !HARMLESS.is_match(url.as_bytes())))
}

fn patterns_of(names: &str, base: &Path) -> Vec<Pattern> {
    names.split(' ').filter_map(|name| Pattern::parse(name.as_bytes(), base)).collect()
}

fn has_any(patterns: &[Pattern], path: &Path) -> bool {
    path.ancestors().any(|above| ignore::ignores(patterns, above, true).is_some())
}
