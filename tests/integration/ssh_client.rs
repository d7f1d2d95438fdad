//! The real OpenSSH client, as the tests of SSH use it.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use rustix::pty::{self, OpenptFlags};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::{secs, until};

/// A client with a directory of its own. Any host name leads to the server.
pub struct Client {
    directory: tempfile::TempDir,
}

impl Client {
    /// `way` has the lines of the configuration that reach the server.
    pub fn new(way: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let rest = "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nBatchMode yes\n";
        std::fs::write(directory.path().join("config"), format!("{way}\n{rest}")).unwrap();
        Self { directory }
    }

    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(name)
    }

    /// `ssh`, `scp` or `sftp`.
    pub fn tool(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(name);
        command.args(["-F", "config"]).args(arguments).current_dir(&self.directory).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub async fn run(&self, name: &str, arguments: &[&str], input: &[u8]) -> Output {
        let mut child = self.tool(name, arguments).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let feed = async move { stdin.write_all(input).await };
        let both = tokio::time::timeout(secs(60), async { tokio::join!(child.wait_with_output(), feed) });
        both.await.expect("the client has not ended").0.unwrap()
    }

    /// The output of a tool that must succeed.
    pub async fn succeed(&self, name: &str, arguments: &[&str], input: &str) -> String {
        let output = self.run(name, arguments, input.as_bytes()).await;
        assert!(output.status.success(), "{name} {arguments:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub async fn said(&self, line: &str) -> String {
        self.succeed("ssh", &["host", line], "").await
    }

    /// Opens a shell on a terminal of 24 rows and 91 columns, whose key for interrupts is Ctrl-X.
    pub fn shell(&self) -> Terminal {
        let keyboard = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        pty::unlockpt(&keyboard).unwrap();
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let inner = pty::ioctl_tiocgptpeer(&keyboard, flags).unwrap();
        let screen = self.path(format!("screen{}", rand::random::<u32>()));
        let mut command = Command::new("setsid");
        command.args(["--ctty", "sh", "-c", "stty intr ^X rows 24 cols 91 && exec ssh -F config host 2>&1"]);
        command.current_dir(&self.directory).env("TERM", "vt52").stdin(inner).stdout(File::create(&screen).unwrap());
        Terminal { ssh: command.kill_on_drop(true).spawn().unwrap(), keyboard: keyboard.into(), screen }
    }
}

pub struct Terminal {
    ssh: Child,
    keyboard: File,
    screen: PathBuf,
}

impl Terminal {
    pub fn shown(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.screen).unwrap()).into_owned()
    }

    /// Types `keys`, and waits until `expected` has appeared anew.
    pub async fn press(&mut self, keys: &str, expected: &str) {
        let before = if keys.is_empty() { 0 } else { self.shown().matches(expected).count() };
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        until(secs(30), expected, async || (self.shown().matches(expected).count() > before).then_some(())).await;
    }

    pub fn resize(&self, ws_row: u16, ws_col: u16) {
        tcsetwinsize(&self.keyboard, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
    }

    pub async fn exit_code(&mut self) -> Option<i32> {
        until(secs(30), "ssh ends", async || self.ssh.try_wait().unwrap()).await.code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        println!("the terminal shows:\n{}", self.shown());
    }
}

/// The letter of a process's state. `None` if it has ended.
pub fn state_of(pid: &str) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| *state != 'Z')
}

pub async fn until_ended(pid: &str) {
    until(secs(30), "the process ends", async || state_of(pid).is_none().then_some(())).await;
}
