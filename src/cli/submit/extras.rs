//! The options for what a job brings besides its input: attached files, variables and secrets.

use std::path::Path;

use ciro_domain::files::is_attachment_name;
use serde_json::{Map, Value, json};

use crate::client::Client;
use crate::error::Failure;
use crate::files::content_of;
use crate::upload::Content;

#[derive(Debug, Default, clap::Args)]
#[group(id = "extras")]
pub struct Args {
    /// A file or directory that the job's command finds under NAME, by default its own; repeat the option for several
    #[arg(long = "attach", value_name = "[NAME=]PATH")]
    attachments: Vec<String>,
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
        !self.attachments.is_empty()
    }

    /// Adds the variables and secrets to a submission.
    pub fn add_variables(&self, spec: &mut Map<String, Value>) -> Result<(), Failure> {
        for (name, value) in &self.env {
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
        for argument in &self.attachments {
            let (name, path) = name_and_path(argument)?;
            let unpack = path.is_dir();
            let content = content_of(path, client).await?;
            let file = json!({"name": name, "sha256": content.id.sha256.to_string(), "size": content.id.size, "unpack": unpack});
            super::append(spec, "files", file)?;
            contents.push(content);
        }
        Ok(contents)
    }
}

/// A path that exists is taken whole, even with `=` in it.
fn name_and_path(argument: &str) -> Result<(&str, &Path), Failure> {
    let whole = Path::new(argument);
    let (name, path) = match argument.split_once('=').filter(|_| !whole.exists()) {
        Some((name, path)) => (Some(name), Path::new(path)),
        None => (whole.file_name().and_then(|name| name.to_str()), whole),
    };
    let unnamed = || Failure::usage(format!("--attach {argument}: expected NAME=PATH, with a name without a slash"));
    Ok((name.filter(|name| is_attachment_name(name)).ok_or_else(unnamed)?, path))
}
