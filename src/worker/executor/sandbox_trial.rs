//! Tries whether this machine can make a sandbox, with data and a network.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use ciro_domain::JobId;

use super::sandbox::{Contents, Sandboxes, helper, private_directory};
use super::{own_view, removal};
use crate::machine::share::Share;
use crate::programs::{enter, rlimits, wasm};

/// The pause before a failed trial is repeated. So an owner's fix needs no restart.
const RETRY_AFTER: Duration = Duration::from_secs(10);

impl Sandboxes {
    /// Why no sandbox can be made, and the fix.
    pub(crate) fn why_not_ready(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Tries until it works.
    pub(crate) async fn try_until_ready(self: Arc<Self>, workspace: std::path::PathBuf) {
        loop {
            let failure = self.try_in(&workspace).await.err();
            let before = std::mem::replace(&mut *self.failure.lock(), failure.clone());
            let Some(why) = failure else { return };
            if before.is_none() {
                tracing::warn!("the types with runs_client_code get no jobs, because {why}");
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// # Errors
    ///
    /// Why no sandbox can be made for a directory below `parent`, and the fix.
    pub async fn try_in(self: &Arc<Self>, parent: &Path) -> Result<(), String> {
        let directory = parent.join(format!("{}-0", JobId(rand::random())));
        let tried = self.run_in(&directory).await;
        // What is left goes at the worker's next start.
        let _ = removal::remove(&directory);
        let _ = removal::remove(&private_directory(&directory));
        tried
    }

    async fn run_in(self: &Arc<Self>, directory: &Path) -> Result<(), String> {
        let contents = lay_out(directory).map_err(|error| format!("write in {}: {error}", directory.display()))?;
        let sandbox = self.open(contents, &Share::default()).await?;
        let mut arguments = rlimits::Args::default().wrap(Path::new("/bin/true"), &[]);
        rlimits::enter_sandbox(&mut arguments, sandbox.first_pid);
        let ended = helper(wasm::runner()).args(&arguments).envs([enter::ONE_THREAD]).output().await;
        sandbox.close().await;
        match ended {
            Ok(output) if output.status.success() => Ok(()),
            Ok(output) => Err(format!("no sandbox can be entered: {}", String::from_utf8_lossy(&output.stderr).trim())),
            Err(error) => Err(format!("no sandbox can be entered: {error}")),
        }
    }
}

fn lay_out(directory: &Path) -> io::Result<Contents> {
    let data = directory.join("data");
    fs::create_dir_all(&data)?;
    fs::create_dir(directory.join("outputs"))?;
    own_view::make_directories(directory, &own_view::OwnView::default())?;
    Ok(Contents { directory: directory.to_owned(), data: vec![data], cards: Some(vec![]), ..Contents::default() })
}
