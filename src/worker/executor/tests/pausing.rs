//! The pauses of saves, as an interactive shell among the job's processes sees them.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::pty::{self, OpenptFlags};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::executor::job_processes::JobProcesses;
use crate::executor::pausable::Pausable as _;
use crate::executor::procfs;

#[tokio::test]
async fn a_program_stays_in_the_foreground_through_50_pauses_and_a_suspended_one_stays_so() {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut keyboard = File::from(pty::openpt(flags).unwrap());
    pty::unlockpt(&keyboard).unwrap();
    let terminal = pty::ioctl_tiocgptpeer(&keyboard, flags).unwrap();
    let mut shell = tokio::process::Command::new("setsid");
    shell.args(["--ctty", "bash", "--norc", "-i"]).env("HISTFILE", "/dev/null").kill_on_drop(true);
    let mut shell = shell.stdin(terminal.try_clone().unwrap()).stderr(terminal).stdout(Stdio::piped()).spawn().unwrap();
    let mut processes =
        JobProcesses::of_command(shell.id().unwrap().cast_signed(), Path::new("/none"), None, None).unwrap();
    let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
    let mut answer = async |typed: &str| {
        writeln!(keyboard, "{typed}").unwrap();
        tokio::time::timeout(Duration::from_secs(30), lines.next_line()).await.unwrap().unwrap().unwrap()
    };

    let suspended = answer("sh -c 'echo $$; kill -STOP $$'").await.parse().unwrap();
    assert_eq!(answer("sh -c 'echo ready; exec cat'").await, "ready");
    for round in 0..50 {
        assert_eq!(processes.pause().await.unwrap().len(), 3);
        processes.resume().await;
        assert_eq!(answer("echo shell").await, "echo shell", "the shell has answered in round {round}");
    }
    assert!(procfs::is_stopped(suspended));
    processes.end_all(Duration::ZERO).await;
}
