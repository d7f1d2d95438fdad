//! The options for what a job brings besides its input: attached files, variables and secrets.

use std::path::{Path, PathBuf};

use ciro_domain::files::{PROJECT, is_attachment_name};
use serde_json::{Map, Value, json};

use super::files::content_of;
use crate::connection::client::Client;
use crate::error::Failure;
use crate::uploads::tree::Purpose;
use crate::uploads::upload::Content;

#[derive(Debug, Default, clap::Args)]
#[group(id = "extras")]
pub struct Args {
    /// A file or directory that the job's command finds under NAME, by default its own; repeat the option for several.
    /// The name . sends a project's files themselves, without .git, .env, .venv and what .gitignore names
    #[arg(long = "attach", value_name = "[NAME=]PATH")]
    attachments: Vec<String>,
    /// As --attach, for files that the job only reads, such as a model. A worker unpacks them once for all its jobs
    #[arg(long = "share", value_name = "[NAME=]PATH")]
    shared: Vec<String>,

    /// Leave this out of directories, as a line of .gitignore or .ciroignore would; repeat the option for several
    #[arg(long = "exclude", value_name = "PATTERN")]
    pub excluded: Vec<String>,
    /// A variable that the job type allows; repeat the option for several
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// A secret, whose value is that of your environment variable NAME. Needs --trusted, --worker or a closed cluster
    #[arg(long = "secret", value_name = "NAME")]
    secrets: Vec<String>,
}

fn variable(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}

impl Args {
    pub fn has_attachments(&self) -> bool {
        !self.attachments.is_empty() || !self.shared.is_empty()
    }

    /// Refuses `--attach data/*`, from which a shell makes one attachment and many inputs.
    pub fn refuse_glob(&self, inputs: &[PathBuf]) -> Result<(), Failure> {
        let words: Vec<PathBuf> = std::env::args_os().map(PathBuf::from).collect();
        let is_attached = |path: &PathBuf| self.attachments.iter().any(|given| Path::new(given) == path);
        let are_alike =
            |a: &Path, b: &Path| a.parent() == b.parent() && (a.iter().count() > 1 || a.extension() == b.extension());
        let mut pairs = words.iter().zip(words.iter().skip(1));
        let glob = pairs.find(|(first, next)| is_attached(first) && inputs.contains(next) && are_alike(first, next));
        let Some((first, next)) = glob else { return Ok(()) };
        let (first, next) = (first.display(), next.display());
        Err(Failure::usage(format!("only {first} would be attached, and {next} would be an input"))
            .hint(format!("attach their directory, or repeat --attach. If {next} is an input, write --attach={first}")))
    }

    /// Adds the variables and secrets to a submission.
    pub fn add_variables(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        for (name, value) in &self.env {
            if self.env.iter().any(|(other, its_value)| other == name && its_value != value) {
                return Err(Failure::usage(format!("--env gives {name} two values")).hint("leave one of them out"));
            }
            super::merge(spec, "env", [(name.as_str(), Some(json!(value)))])?;
        }
        for name in &self.secrets {
            // The argument is not repeated: it may be the secret itself.
            let value = std::env::var(name).ok().filter(|_| !name.contains('=')).ok_or_else(|| {
                Failure::usage("--secret names no environment variable that is set")
                    .hint("a value on the command line is visible to other users: export NAME=…, then --secret NAME")
            })?;
            super::merge(spec, "secrets", [(name.as_str(), Some(json!(value)))])?;
        }
        Ok(())
    }

    /// Adds the attachments to a submission. Returns their contents, which are still to be uploaded.
    pub async fn attach(&self, spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Content>, Failure> {
        let mut contents = Vec::new();
        for argument in self.attachments.iter().chain(&self.shared) {
            forget(spec, name_and_path(argument)?.0);
        }
        for argument in &self.shared {
            for (name, unpack, content) in self.shared_items(argument, client).await? {
                super::append(spec, "shared", content.as_attachment(&name, unpack))?;
                contents.push(content);
            }
        }
        for argument in &self.attachments {
            let (name, path) = name_and_path(argument)?;
            let purpose = if name == PROJECT { Purpose::Project } else { Purpose::Attachment };
            let content = content_of(path, purpose, &self.excluded, client).await?;
            super::append(spec, "files", content.as_attachment(name, path.is_dir()))?;
            contents.push(content);
        }
        Ok(contents)
    }

    /// The name of each item, whether it is an archive, and its content.
    async fn shared_items(&self, argument: &str, client: &Client) -> Result<Vec<(String, bool, Content)>, Failure> {
        let (name, path) = name_and_path(argument)?;
        if name == PROJECT {
            return Err(Failure::usage("--share needs a name for the directory, such as --share data=."));
        }
        let single = async |path: &Path| content_of(path, Purpose::Attachment, &[], client).await;
        if !path.is_dir() {
            return Ok(vec![(name.to_owned(), false, single(path).await?)]);
        }
        let mut tree = crate::uploads::tree::Tree::select(path, Purpose::Attachment, &self.excluded)?;
        let mut items = Vec::new();
        for (name, file) in tree.take_large(name) {
            items.push((name, false, single(&file).await?));
        }
        items.push((name.to_owned(), true, Content::of_tree(tree, path, client).await?));
        Ok(items)
    }
}

/// Removes the files of this name that a spec has, since flags win over it.
fn forget(spec: &mut Map<String, Value>, name: &str) {
    for list in ["files", "shared"] {
        if let Some(items) = spec.get_mut(list).and_then(Value::as_array_mut) {
            items.retain(|item| {
                item["sha256"].is_null() || item["name"].as_str().and_then(|it| it.split('/').next()) != Some(name)
            });
        }
    }
}

/// A path that exists is taken whole, even with `=` in it.
fn name_and_path(argument: &str) -> Result<(&str, &Path), Failure> {
    let whole = Path::new(argument);
    let (name, path) = match argument.split_once('=').filter(|_| !whole.exists()) {
        Some((name, path)) => (Some(name), Path::new(path)),
        None if whole == Path::new(PROJECT) => (Some(PROJECT), whole),

        None => (whole.file_name().and_then(|name| name.to_str()), whole),
    };
    let unnamed = || Failure::usage(format!("--attach {argument}: expected NAME=PATH, with a name without a slash"));
    Ok((name.filter(|name| is_attachment_name(name) || (*name == PROJECT && path.is_dir())).ok_or_else(unnamed)?, path))
}
