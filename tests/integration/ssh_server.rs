//! The SSH server by itself, as the `ProxyCommand` of the real OpenSSH client.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::ssh_client::{Client, state_of, until_ended};
use crate::{harness, secs, until};

/// A client, and the directory of its job. Like a worker below `nohup`, the server's parent ignores some signals.
fn connect(options: &str) -> (Client, PathBuf) {
    let server = format!("'{}' serve-ssh --name=nets --mark=MARK {options}", env!("CARGO_BIN_EXE_ciro-worker"));
    let variables = "PATH=/own/bin:/usr/bin:/bin HOME=$PWD MARK=$PWD CIRO_SSH_LD_LIBRARY_PATH=/own/lib";
    let client = Client::new("ProxyCommand sh server.sh");
    fs::write(client.path("server.sh"), format!("trap '' HUP INT QUIT; cd job; exec env -i {variables} {server}"))
        .unwrap();
    let job = client.path("job");
    fs::create_dir(&job).unwrap();
    (client, job)
}

/// Bytes that show a lost or repeated part.
fn pattern(size: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..65_521u32).map(|index| (index % 251) as u8).collect();
    block.repeat(size / block.len() + 1)[..size].to_vec()
}

#[tokio::test]
async fn a_command_has_its_streams_its_exit_code_and_nothing_of_the_client() {
    let (client, _) = connect("");
    let line = r#"cat; echo "$LD_LIBRARY_PATH [$LEAK$SSH_AUTH_SOCK$DISPLAY]" >&2; exit 7"#;
    let output = client.run("ssh", &["-A", "-o", "SetEnv LEAK=1", "anybody@host", line], &pattern(5 << 20)).await;
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(7), &b"/own/lib []\n"[..]));
    assert!(output.stdout == pattern(5 << 20));

    assert_eq!(client.run("ssh", &["host", "kill -HUP $$"], b"").await.status.code(), Some(129));
    assert_eq!(client.succeed("ssh", &["-T", "host"], "echo $PATH").await, "/own/bin:/usr/bin:/bin");
    let late = client.succeed("ssh", &["-tt", "host", "head -c 300000 /dev/zero | tr '\\0' x"], "").await;
    assert_eq!(late.len(), 300_000, "a terminal loses nothing at the exit");

    let remote =
        client.run("ssh", &["-o", "ExitOnForwardFailure yes", "-R", "0:localhost:9", "host", "true"], b"").await;
    assert!(String::from_utf8_lossy(&remote.stderr).contains("remote port forwarding failed"), "{remote:?}");
    assert!(!client.run("ssh", &["-s", "host", "unknown"], b"").await.status.success());
}

#[tokio::test]
async fn a_process_that_reads_late_or_a_client_that_reads_nothing_costs_little_memory() {
    let (client, _) = connect("");
    let size = 30 << 20;
    let output = client.run("ssh", &["host", &format!("head -c {size} /dev/zero; wc -c")], &pattern(size)).await;
    assert_eq!(output.stdout[size..], *format!("{size}\n").as_bytes());

    let mut unread = client.tool("ssh", &["host", "echo $$ $PPID; exec yes"]);
    let mut unread = unread.stdin(File::open("/dev/zero").unwrap()).spawn().unwrap();
    let line = BufReader::new(unread.stdout.as_mut().unwrap()).lines().next_line().await.unwrap().unwrap();
    let (writer, server) = line.split_once(' ').unwrap();
    let written = || fs::read_to_string(format!("/proc/{writer}/io")).unwrap();
    let mut before = (String::new(), 0);
    until(secs(30), "the writer is held up", async || {
        before = (written(), if before.0 == written() { before.1 + 1 } else { 0 });
        (before.1 > 5).then_some(())
    })
    .await;
    let status = fs::read_to_string(format!("/proc/{server}/status")).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.trim().strip_suffix(" kB")).unwrap();
    assert!(kib.parse::<u32>().unwrap() < 32 << 10, "{kib} KiB");
    drop(unread);
    until_ended(server).await;
}

#[tokio::test]
async fn a_terminal_has_the_size_and_the_keys_of_the_client_and_the_path_of_the_job() {
    let (client, _) = connect("");
    let mut terminal = client.shell();
    terminal.press("", "nets:~$ ").await;
    terminal.press("echo $TERM $(stty size) $PATH.\n", "vt52 24 91 /own/bin:/usr/bin:/bin.").await;
    for (key, exit_code) in [("\x18", "=130"), ("\x1c", "=131")] {
        terminal.press("ulimit -c 0; sh -c 'echo $((6*7)); exec sleep 600'\n", "42").await;
        terminal.press(key, "nets:~$ ").await;
        terminal.press("echo =$?\n", exit_code).await;
    }
    terminal.resize(30, 100);
    terminal.press("until [ $(stty size | tr -d ' ') = 30100 ]; do sleep 0.02; done; stty size\n", "30 100").await;
    // As tmux starts it.
    terminal.press("bash -l\n", "nets:~$ ").await;
    terminal.press("echo $PATH.; exit\n", "/own/bin:/usr/bin:/bin.").await;
    terminal.press("logout 3\n", "logout 3").await;
    assert_eq!(terminal.exit_code().await, Some(3));
}

#[tokio::test]
async fn a_broken_connection_hangs_up_the_shell_and_the_server_reaps_what_stays() {
    let (client, job) = connect("");
    let mut terminal = client.shell();
    terminal.press("", "nets:~$ ").await;
    let line = "setsid -w sh -c 'sleep 600 & echo $! >pids'; echo $$ $PPID >>pids; echo $((6*7)); sleep 600\n";
    terminal.press(line, "42").await;
    drop(terminal);
    let pids = fs::read_to_string(job.join("pids")).unwrap();
    let [orphan, shell, server] = pids.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{pids}") };
    until_ended(shell).await;
    assert!(state_of(orphan).is_some());
    assert!(fs::read_to_string(format!("/proc/{orphan}/status")).unwrap().contains(&format!("PPid:\t{server}\n")));
    kill(Pid::from_raw(orphan.parse().unwrap()), Signal::SIGKILL).unwrap();
    until_ended(server).await;
}

#[tokio::test]
async fn files_travel_both_ways_with_their_names_modes_and_times() {
    let (client, job) = connect("");
    let odd = OsStr::from_bytes(b"caf\xe9 x");
    fs::create_dir_all(client.path("up/deep")).unwrap();
    (0..250).for_each(|index| fs::write(client.path(format!("up/deep/{index}")), "").unwrap());
    let file = client.path("up").join(odd);
    fs::write(&file, pattern(3 << 20)).unwrap();
    File::open(&file).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o541)).unwrap();

    client.succeed("scp", &["-rp", "up", "host:there"], "").await;
    client.succeed("scp", &["-rp", "host:there", "down"], "").await;
    let back = client.path("down").join(odd);
    assert!(fs::read(&back).unwrap() == pattern(3 << 20));
    assert_eq!(back.metadata().map(|it| (it.mode() & 0o777, it.mtime())).unwrap(), (0o541, 1_000_000));
    assert_eq!(client.path("down/deep").read_dir().unwrap().count(), 250);

    fs::write(job.join("a"), "a longer text").unwrap();
    fs::write(client.path("short"), "short").unwrap();
    client.succeed("scp", &["short", "host:a"], "").await;
    let batch =
        "mkdir d\nrename a d/b\nln -s d/b soft\nln d/b hard\nchmod 600 hard\nget soft\nrm d/b\nrmdir d\nls -l\n";
    let listing = client.succeed("sftp", &["-b", "-", "host"], batch).await;
    assert!(listing.contains("\n-rw------- ") && listing.contains("\nlrwxrwxrwx "), "{listing}");
    assert_eq!(fs::read_to_string(client.path("soft")).unwrap(), "short");
    assert_eq!(job.join("soft").read_link().unwrap(), PathBuf::from("d/b"));

    let report = client.succeed("sftp", &["-b", "-", "host"], "cp hard copy\nchmod -h 640 copy\ndf\n").await;
    assert!(report.contains("%Capacity"), "{report}");
    assert_eq!(client.said("stat -c %a copy; cat copy").await, "640\nshort");

    let missing = client.run("scp", &["host:missing", "."], b"").await;
    assert!(String::from_utf8_lossy(&missing.stderr).contains("No such file"), "{missing:?}");
    assert!(!client.run("scp", &["short", "host:/dev/full"], b"").await.status.success());
}

#[tokio::test]
async fn not_even_root_writes_to_a_read_only_file() {
    let (client, job) = connect("");
    fs::write(job.join("shared"), "same").unwrap();
    fs::set_permissions(job.join("shared"), fs::Permissions::from_mode(0o444)).unwrap();
    assert!(!client.run("ssh", &["host", "echo other >shared"], b"").await.status.success());
    assert!(!client.run("scp", &["config", "host:shared"], b"").await.status.success());
    assert_eq!(client.said("cat shared").await, "same");
}

/// Answers only after the end of the request.
async fn echo(mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) {
    let mut all = vec![];
    stream.read_to_end(&mut all).await.unwrap();
    stream.write_all(&all).await.unwrap();
}

async fn expect_echo(mut stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin) {
    stream.write_all(&pattern(3 << 20)).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut all = vec![];
    stream.read_to_end(&mut all).await.unwrap();
    assert!(all == pattern(3 << 20));
}

#[tokio::test]
async fn forwards_reach_tcp_and_unix_sockets_and_pass_on_the_end_of_one_direction() {
    let (client, job) = connect("");
    let (tcp, unix) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), UnixListener::bind(job.join("s")).unwrap());
    let (port, socks) = (tcp.local_addr().unwrap().port(), harness::ports::free());
    let [to_tcp, to_unix] = [format!("./tcp:localhost:{port}"), format!("./unix:{}", job.join("s").display())];
    let arguments = ["-N", "-D", &format!("127.0.0.1:{socks}"), "-L", &to_tcp, "-L", &to_unix, "host"];
    let _ssh = client.tool("ssh", &arguments).spawn().unwrap();

    let first = until(secs(30), "ssh listens", async || UnixStream::connect(client.path("unix")).await.ok()).await;
    tokio::join!(expect_echo(first), async { echo(unix.accept().await.unwrap().0).await });
    let second = UnixStream::connect(client.path("tcp")).await.unwrap();
    tokio::join!(expect_echo(second), async { echo(tcp.accept().await.unwrap().0).await });

    let mut third = TcpStream::connect(("127.0.0.1", socks)).await.unwrap();
    third.write_all(&[&[4, 1], &port.to_be_bytes()[..], &[127, 0, 0, 1, 0]].concat()).await.unwrap();
    third.read_exact(&mut [0; 8]).await.unwrap();
    tokio::join!(expect_echo(third), async { echo(tcp.accept().await.unwrap().0).await });
}

#[tokio::test]
async fn the_host_job_has_only_the_ports_of_the_jobs_own_processes() {
    let (client, _) = connect("");
    let neighbour = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("job:{}", neighbour.local_addr().unwrap().port());
    let refused = client.run("ssh", &["-o", "LogLevel INFO", "-W", &target, "host"], b"").await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no process of the job listens"), "{refused:?}");

    // An `ssh -L` inside the job is the listener. Its variables are replaced, and it leads to the neighbour.
    let port = harness::ports::free();
    let line = format!(
        "cd ..; env -i PATH=$PATH ssh -F config -L 127.0.0.1:{port}:{} host 'echo; cat'",
        neighbour.local_addr().unwrap()
    );
    let mut own = client.tool("ssh", &["host", &line]).spawn().unwrap();
    own.stdout.as_mut().unwrap().read_u8().await.unwrap();
    let target = format!("job:{port}");
    let arguments = ["-W", &target, "host"];
    let asked = client.succeed("ssh", &arguments, "hello");
    assert_eq!(tokio::join!(asked, async { echo(neighbour.accept().await.unwrap().0).await }).0, "hello");
}

#[tokio::test]
async fn the_server_of_a_run_shows_its_connection_and_waits_for_the_runner() {
    let (client, job) = connect("--run=$PWD");
    let is_connected = || File::open(job.join(".ciro-connected")).is_ok_and(|file| file.try_lock().is_err());
    let runner = async {
        until(secs(30), "the connection is shown", async || is_connected().then_some(())).await;
        fs::write(job.join("next"), "/usr\0PATH=/bin\0A=b=c\nd\0LD_LIBRARY_PATH=/run/lib\0").unwrap();
        fs::rename(job.join("next"), job.join(".ciro-session")).unwrap();
    };
    let (said, ()) = tokio::join!(client.said(r#"echo "$PWD $A $LD_LIBRARY_PATH [$HOME] $MARK""#), runner);
    assert_eq!(said, format!("/usr b=c\nd /run/lib [] {}", job.display()));
    assert!(client.succeed("sftp", &["-b", "-", "host"], "pwd\n").await.ends_with(": /usr"));
    until(secs(30), "the connection is over", async || (!is_connected()).then_some(())).await;
}
