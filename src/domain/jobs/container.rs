//! A job that runs a client's container image, and the names of images.
//!
//! A name is stored in its full form, `REGISTRY/REPOSITORY:TAG` or `…@sha256:DIGEST`. So it means the same on every
//! worker, and no engine takes it for an option or for a path on its machine.

use serde::{Deserialize, Serialize};

/// Most bytes of an image's name or of the working directory.
pub const NAME_MAX: usize = 256;

/// Most arguments, and their bytes in all.
pub const ARGS_MAX: usize = 256;
pub const ARGS_BYTES: usize = 32 << 10;

/// The error of an attempt whose image could not be pulled. It costs the worker nothing.
pub const IMAGE_UNAVAILABLE: &str = "image_unavailable";

/// Features of workers: they know [`ImageOptions`]; their engine cannot use their GPUs; and the prefix of their
/// architecture.
pub const IMAGE_OPTIONS: &str = "image_options";
pub const NO_IMAGE_GPUS: &str = "no_image_gpus";
pub const ARCHITECTURE: &str = "arch:";

const DEFAULT_REGISTRY: &str = "docker.io";

/// The time that a pull has at least, in seconds.
const PULL_SECS_MIN: u32 = 3_600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub image: String,
    /// Replace the image's command.
    pub args: Vec<String>,
    /// Empty: the default.
    pub workdir: String,
    /// The result is a directory. Otherwise it is standard output.
    pub outputs: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageOptions {
    /// The container keeps the home and the working directory of its image.
    pub image_defaults: bool,
    /// Replaces the image's entry point and its command. Empty: there is none.
    pub entrypoint: Option<String>,
}

impl ImageOptions {
    /// podman would take an entry point that begins with `[` for a list, and Docker would not.
    pub fn is_valid(&self) -> bool {
        self.entrypoint.as_ref().is_none_or(|it| it.len() <= NAME_MAX && !it.contains('\0') && !it.starts_with('['))
    }
}

impl Container {
    /// The field that is beyond its limits, if any.
    pub fn invalid_field(&self) -> Option<&'static str> {
        let Self { image, args, workdir, .. } = self;
        let is_plain = |text: &String| !text.contains('\0');
        if full_image_name(image).as_ref() != Some(image) {
            Some("image")
        } else if args.len() > ARGS_MAX || args.iter().map(String::len).sum::<usize>() > ARGS_BYTES {
            Some("args")
        } else if !(workdir.is_empty() || workdir.starts_with('/')) || workdir.len() > NAME_MAX || !is_plain(workdir) {
            Some("workdir")
        } else {
            (!args.iter().all(is_plain)).then_some("args")
        }
    }

    /// The container that judges the results of this one: see [`crate::trust::check`].
    #[must_use]
    pub fn judge(&self, args: &[String]) -> Self {
        Self { args: args.to_vec(), outputs: false, ..self.clone() }
    }
}

/// The time for the pull of an image, before the job's own timeout begins. A client with a large image and slow workers
/// extends it with the timeout.
pub fn pull_secs(timeout_secs: u32) -> u32 {
    timeout_secs.max(PULL_SECS_MIN)
}

/// Completes a name as Docker does: `python` is `docker.io/library/python:latest`. `None` if it is no image's name.
pub fn full_image_name(name: &str) -> Option<String> {
    let (repository, version) = split_version(name)?;
    let full = format!("{}{}", full_repository(repository)?, if version.is_empty() { ":latest" } else { version });
    (full.len() <= NAME_MAX).then_some(full)
}

/// Completes an entry of a worker's list of images. One that ends in `/` allows everything below it. One without tag
/// and digest allows all versions of a repository.
pub fn full_image_pattern(pattern: &str) -> Option<String> {
    let full = if let Some(prefix) = pattern.strip_suffix('/') {
        full_repository(&format!("{prefix}/a/a"))?.strip_suffix("a/a")?.to_owned()
    } else {
        let (repository, version) = split_version(pattern)?;
        full_repository(repository)? + version
    };
    (full.len() <= NAME_MAX).then_some(full)
}

/// Whether one of the patterns allows the image. All are in their full form.
pub fn is_image_allowed(patterns: &[String], image: &str) -> bool {
    patterns.iter().any(|pattern| {
        let Some(rest) = image.strip_prefix(pattern.as_str()) else { return false };
        pattern.ends_with('/') || rest.is_empty() || (rest.starts_with([':', '@']) && !has_version(pattern))
    })
}

fn has_version(name: &str) -> bool {
    split_version(name).is_some_and(|(_, version)| !version.is_empty())
}

/// The repository, and `:TAG`, `@DIGEST` or nothing. A tag before a digest is dropped, as engines ignore it.
fn split_version(name: &str) -> Option<(&str, &str)> {
    let (tagged, digest) = name.split_at(name.find('@').unwrap_or(name.len()));
    let colon = tagged.rfind([':', '/']).filter(|at| tagged[*at..].starts_with(':'));
    let (repository, tag) = tagged.split_at(colon.unwrap_or(tagged.len()));
    let is_tag = |tag: &str| {
        (1..=128).contains(&tag.len())
            && !tag.starts_with(['.', '-'])
            && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    };
    let is_digest = |hex: &str| hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_valid = tag.strip_prefix(':').is_none_or(is_tag)
        && (digest.is_empty() || digest.strip_prefix("@sha256:").is_some_and(is_digest));
    is_valid.then_some((repository, if digest.is_empty() { tag } else { digest }))
}

fn full_repository(name: &str) -> Option<String> {
    let is_registry = |first: &str| first.contains(['.', ':']) || first == "localhost";
    let (registry, path) =
        name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or((DEFAULT_REGISTRY, name));
    let (host, port) = registry.split_once(':').unwrap_or((registry, "0"));
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok();
    let library = if registry == DEFAULT_REGISTRY && !path.contains('/') { "library/" } else { "" };
    (is_port && is_component(host) && path.split('/').all(is_component)).then(|| format!("{registry}/{library}{path}"))
}

/// Lower-case letters and digits, with `.`, `_` and `-` between them.
fn is_component(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.chars().all(|it| is_plain(it) || "._-".contains(it))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_are_completed_as_docker_does() {
        let digest = format!("@sha256:{}", "ab".repeat(32));
        for (name, full) in [
            ("python", "docker.io/library/python:latest"),
            ("docker.io/python:3.12-slim", "docker.io/library/python:3.12-slim"),
            ("acme/train", "docker.io/acme/train:latest"),
            ("127.0.0.1:5000/a", "127.0.0.1:5000/a:latest"),
            ("localhost/a:1", "localhost/a:1"),
            ("oci-archive:file.tar", "docker.io/library/oci-archive:file.tar"),
            (&format!("ghcr.io/a/b:v1{digest}"), &format!("ghcr.io/a/b{digest}")),
        ] {
            assert_eq!(full_image_name(name).as_deref(), Some(full));
        }
        for name in ["", "--privileged", "a b", "Python", "dir:/etc", "docker://a", "a.io/b/../c", "a:", "a@sha256:1"] {
            assert_eq!(full_image_name(name), None, "{name}");
        }
    }

    #[test]
    fn a_pattern_allows_a_registry_a_namespace_a_repository_or_one_version() {
        let allows =
            |pattern, name| is_image_allowed(&[full_image_pattern(pattern).unwrap()], &full_image_name(name).unwrap());
        assert!(allows("docker.io/", "python") && allows("docker.io/", "acme/a") && !allows("docker.io/", "a.io/a"));
        assert!(allows("acme/", "acme/a:1") && !allows("acme/", "acme2/a"));
        assert!(allows("python", "python:3") && !allows("python", "python2") && !allows("a.io/a", "a.io/a/b"));
        assert!(allows("python:3", "python:3") && !allows("python:3", "python:3.1"));
        assert!(allows("localhost/", "localhost/a") && !allows("localhost/", "localhost:5000/a"));
        assert_eq!([full_image_pattern("*"), full_image_pattern("/"), full_image_pattern("")], [None, None, None]);
    }

    proptest! {
        #[test]
        fn a_full_name_stays_as_it_is_and_is_no_option(name in "[-a-b0-1:/@._ ü]{0,12}") {
            if let Some(full) = full_image_name(&name) {
                prop_assert!(full.starts_with(|first: char| first.is_ascii_alphanumeric()) && !full.contains(' '));
                prop_assert_eq!(full_image_name(&full), Some(full.clone()));
                prop_assert!(is_image_allowed(&[full_image_pattern(&name).unwrap()], &full));
            }
        }
    }
}
