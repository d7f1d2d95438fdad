//! `job submit --input-uri`: submits a reference to the input instead of its bytes.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::error::{Failure, Kind};
use crate::uploads::known_digests::KnownDigests;

#[derive(Debug, Default, clap::Args)]
pub struct Reference {
    /// URI of the input (http, https or file), in place of a payload. Digest and size are computed if PATH is a local
    /// copy of the input, or if the URI is a local file
    #[arg(long, value_name = "URI")]
    input_uri: Option<String>,
    /// SHA-256 of the input at --input-uri, 64 hex digits
    #[arg(long, value_name = "HEX", requires = "input_uri")]
    sha256: Option<String>,
    /// Size of the input at --input-uri in bytes
    #[arg(long, value_name = "BYTES", requires = "input_uri")]
    size: Option<u64>,
}

impl Reference {
    pub fn is_given(&self) -> bool {
        self.input_uri.is_some()
    }

    /// The `input` of a submission. `local` are the files named on the command line.
    pub fn input(&self, local: &[PathBuf]) -> Result<Option<Value>, Failure> {
        let Some(uri) = &self.input_uri else { return Ok(None) };
        let here = match local {
            [] => local_path(uri),
            [one] => Some(one.clone()),
            _ => return Err(Failure::usage("--input-uri cannot be combined with several files")),
        };
        let (sha256, size) = match (&self.sha256, self.size, here) {
            (Some(sha256), Some(size), _) => (sha256.clone(), size),
            (_, _, Some(path)) => {
                let (found, length) = digest_and_size(&path)?;
                (self.sha256.clone().unwrap_or(found), self.size.unwrap_or(length))
            }
            _ => {
                return Err(Failure::usage("the digest and size of the input are missing")
                    .hint("set --sha256 HEX and --size BYTES, or give a local copy of the file"));
            }
        };
        Ok(Some(json!({ "uri": uri, "sha256": sha256, "size": size })))
    }
}

/// The path of a `file:` URI that exists on this machine.
fn local_path(uri: &str) -> Option<PathBuf> {
    reqwest::Url::parse(uri).ok().filter(|url| url.scheme() == "file")?.to_file_path().ok()
}

/// Computes digest and size.
fn digest_and_size(path: &Path) -> Result<(String, u64), Failure> {
    let cannot = |error: &std::io::Error| Failure::new(Kind::Usage, format!("read {}: {error}", path.display()));
    let file = std::fs::File::open(path).map_err(|error| cannot(&error))?;
    let found = KnownDigests::of_user().of(&file).map_err(|error| cannot(&error))?;
    Ok((hex::encode(found.sha256.0), found.size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_and_size_are_given_or_computed_from_a_local_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"hello").unwrap();
        let sha256 = "2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";
        let args = |uri: &str, sha256: Option<&str>, size| Reference {
            input_uri: Some(uri.to_owned()),
            sha256: sha256.map(str::to_owned),
            size,
        };
        let web = "https://example.org/x";
        let expected = |uri: &str| Some(json!({"uri": uri, "sha256": sha256, "size": 5}));
        assert_eq!(args(web, Some(sha256), Some(5)).input(&[]).unwrap(), expected(web));
        assert_eq!(args(web, None, None).input(&[file.path().to_owned()]).unwrap(), expected(web));
        let local = format!("file://{}", file.path().display());
        assert_eq!(args(&local, None, None).input(&[]).unwrap(), expected(&local));
        assert_eq!(args(web, Some(sha256), None).input(&[]).unwrap_err().code(), 2);
        assert_eq!(args("file:///nowhere", None, None).input(&[]).unwrap_err().code(), 2);
        assert_eq!(Reference::default().input(&[]).unwrap(), None);
    }
}
