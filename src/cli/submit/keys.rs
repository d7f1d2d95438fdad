//! The idempotency key of each input follows from the command's key and the input's path. A single input has the
//! command's key itself.
//!
//! A repeated command may write its paths in another way, or find another number of files in its directory. So it asks
//! the cluster which keys were used before. The keys of a first submission are those of all releases.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ciro_domain::Digest;

use super::files::Source;
use crate::connection::client::{Client, fresh};
use crate::error::Failure;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    AsGiven,
    Relative,
    AfterDot,
    Absolute,
}

impl Spelling {
    const ALL: [Self; 4] = [Self::AsGiven, Self::Relative, Self::AfterDot, Self::Absolute];

    fn of(self, name: &str) -> String {
        let absolute = || std::path::absolute(name).ok();
        let relative = || Some(absolute()?.strip_prefix(std::env::current_dir().ok()?).ok()?.to_owned());
        let path = match self {
            Self::AsGiven => None,
            Self::Relative => relative(),
            Self::AfterDot => relative().map(|path| Path::new(".").join(path)),
            Self::Absolute => absolute(),
        };
        path.map_or_else(|| name.to_owned(), |path| path.display().to_string())
    }
}

pub(super) struct Keys {
    command: String,
    spelling: Spelling,
    /// The position of the input that has the command's key.
    plain: Option<usize>,
    /// How often each name occurred among the inputs so far.
    names: RefCell<BTreeMap<String, u32>>,
}

impl Keys {
    pub fn new(command: &str, inputs: usize) -> Self {
        let plain = (inputs == 1).then_some(0);
        Self { command: command.to_owned(), spelling: Spelling::AsGiven, plain, names: RefCell::default() }
    }

    /// Call it once for each input, in their order.
    pub fn next(&self, position: usize, name: &str) -> String {
        if self.plain == Some(position) {
            return self.plain_key();
        }
        let mut names = self.names.borrow_mut();
        let count = names.entry(name.to_owned()).or_default();
        *count += 1;
        self.derived(*count, &self.spelling.of(name))
    }

    /// A header cannot carry every key that many inputs can have, such as "run 1".
    fn plain_key(&self) -> String {
        let fits = self.command.len() <= 255 && self.command.bytes().all(|byte| byte.is_ascii_graphic());
        if fits { self.command.clone() } else { hex::encode(Digest::of(self.command.as_bytes()).0) }
    }

    fn derived(&self, count: u32, name: &str) -> String {
        hex::encode(&Digest::of(format!("{}\n{count}\n{name}", self.command).as_bytes()).0[..16])
    }

    /// Takes the keys that an earlier run has given to these files. `named` are the paths on the command line.
    pub async fn follow_earlier(
        &mut self,
        sources: &[Source],
        named: &[PathBuf],
        client: &Client,
    ) -> Result<(), Failure> {
        let have_names = sources.iter().all(|source| matches!(source, Source::File(_) | Source::OutputOf { .. }));
        if !have_names || (sources.len() < 2 && !named.iter().any(|path| path.is_dir())) {
            return Ok(());
        }
        let spelling = self.earlier_spelling(sources, client).await?;
        self.spelling = spelling.unwrap_or(Spelling::AsGiven);
        self.plain = match job_with(&self.plain_key(), client).await? {
            Some(id) => position_of(&id, sources, client).await?.or(self.plain.filter(|_| spelling.is_none())),
            None => self.plain.filter(|_| spelling.is_none()),
        };
        Ok(())
    }

    /// Asks for the oldest file, which an earlier run has most likely had too, and for the first one.
    async fn earlier_spelling(&self, sources: &[Source], client: &Client) -> Result<Option<Spelling>, Failure> {
        for source in sources.iter().min_by_key(|source| changed_at(source)).into_iter().chain(sources.first()) {
            for spelling in Spelling::ALL {
                if job_with(&self.derived(1, &spelling.of(&source.name())), client).await?.is_some() {
                    return Ok(Some(spelling));
                }
            }
        }
        Ok(None)
    }
}

async fn job_with(key: &str, client: &Client) -> Result<Option<String>, Failure> {
    let found = client.call(&fresh("/jobs/keyed").query("key", key)).await?.body;
    Ok(found["ids"][0].as_str().map(str::to_owned))
}

/// The input with this job's parent, or else with its name. Of several files with that name, the oldest counts.
async fn position_of(id: &str, sources: &[Source], client: &Client) -> Result<Option<usize>, Failure> {
    let job = client.job(id).await?;
    let is_its_input = |(_, source): &(usize, &Source)| match source {
        Source::OutputOf { id, .. } => job.input_of.as_ref() == Some(id),
        _ => job.name.as_deref().is_some_and(|name| Path::new(&source.name()).ends_with(name)),
    };
    let found = sources.iter().enumerate().filter(is_its_input).min_by_key(|(_, source)| changed_at(source));
    Ok(found.map(|(position, _)| position))
}

fn changed_at(source: &Source) -> Option<SystemTime> {
    std::fs::metadata(source.name()).and_then(|about| about.modified()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repetition_with_the_same_key_gives_each_input_the_same_key() {
        let keys = |command: &str| {
            let keys = Keys::new(command, 3);
            [(0, "a"), (1, "b"), (2, "a")].map(|(position, name)| keys.next(position, name))
        };
        let first = keys("k");
        assert_eq!(first, keys("k"));
        assert!(first[0] != first[1] && first[0] != first[2], "two inputs with the same name are two jobs");
        assert_ne!(first[0], keys("l")[0]);
        assert_eq!(Keys::new("k", 1).next(0, "a"), "k");
    }
}
