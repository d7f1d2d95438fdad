//! Keeps the machine from suspending while jobs run, with a lock of systemd's login manager.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::sleep;

use crate::owner::monitor::Monitor;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Runs until the task is cancelled.
pub(crate) async fn while_jobs_run(monitor: Arc<Monitor>) {
    let until = async |is_idle: bool| {
        while monitor.activity.lock().running.is_empty() != is_idle {
            sleep(POLL_INTERVAL).await;
        }
    };
    // The first lock is taken at once, so that the owner learns of a problem before a job does.
    let mut problem = hold(async {}).await.err();
    loop {
        let warning = problem.as_ref().map(|why| format!("worker.keep_awake does not work: {why}"));
        if std::mem::replace(&mut monitor.activity.lock().awake_problem, warning.clone()) != warning {
            warning.inspect(|warning| tracing::warn!("{warning}"));
        }
        if problem.is_some() {
            sleep(RETRY_AFTER).await;
        }
        until(false).await;
        problem = hold(until(true)).await.err();
    }
}

/// The lock ends with the pipe, so also if this process is killed.
async fn hold(until: impl Future<Output = ()>) -> Result<(), String> {
    let mut command = Command::new("systemd-inhibit");
    command.args(["--what=sleep", "--who=ciro-worker", "--why=Jobs are running", "--mode=block", "cat"]);
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("start systemd-inhibit: {error}"))?;
    let pipe = child.stdin.take();
    tokio::select! {
        () = until => {}
        _ = child.wait() => {}
    }
    drop(pipe);
    let ended = child.wait_with_output().await.map_err(|error| error.to_string())?;
    if ended.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ended.stderr).trim().to_owned()) }
}
