//! Tests with real files and real servers, including misbehaving ones.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::egress::test_server::Https;
use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use ciro_domain::JobId;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::*;
use crate::attempts::attempt::unless_ended;
use crate::attempts::running_attempts::Cause;
use crate::executor::{AttemptResult, InputSource};

const BYTES: &[u8] = b"the bytes of an input";

/// An HTTP server on a free local port. `answer` returns the response for each path.
struct Server {
    port: u16,
    tasks: Tasks,
    asked: Arc<std::sync::atomic::AtomicUsize>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

impl Server {
    async fn start() -> Self {
        let listener = Listener::bind().await;
        let port = listener.address().port();
        let (tasks, asked) = (Tasks::new(), Arc::<std::sync::atomic::AtomicUsize>::default());
        let count = asked.clone();
        listener.serve(&tasks, move |connection| {
            serve(connection, count.fetch_add(1, std::sync::atomic::Ordering::SeqCst))
        });
        Self { port, tasks, asked }
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }
}

async fn serve(mut connection: Connection, earlier: usize) -> std::io::Result<()> {
    let request = connection.request().await?;
    let from = request.header("range").and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok());
    let (from, path) = (from.unwrap_or(0), request.path);
    let sized = |bytes: &[u8], length: usize| {
        [format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n").as_bytes(), bytes].concat()
    };
    let redirect = |to: &str| response(302, &[&format!("location: {to}")], "");
    let status = |status| response(status, &[], "");
    let answer = match path.as_str() {
        "/good" => sized(BYTES, BYTES.len()),
        "/other" => sized(b"other bytes, as long.", BYTES.len()),
        "/short" => sized(&BYTES[..5], 5),
        "/torn" => sized(&BYTES[..5], BYTES.len()),
        "/breaks" | "/no-length" if from > 0 => {
            let head = format!(
                "HTTP/1.1 206 Part\r\nContent-Range: bytes {from}-20/21\r\nContent-Length: {}\r\n\r\n",
                21 - from
            );
            [head.as_bytes(), &BYTES[from..BYTES.len().min(from + 5)]].concat()
        }
        "/breaks" => sized(&BYTES[..5], BYTES.len()),
        "/no-length" => [b"HTTP/1.1 200 OK\r\nAccept-Ranges: bytes\r\n\r\n", &BYTES[..5]].concat(),
        "/no-ranges" => sized(if from > 0 { BYTES } else { &BYTES[..5] }, BYTES.len()),
        "/busy" => response(429, &["retry-after: 3600"], ""),
        "/slow-down" if earlier < 2 => status(503),
        "/limited" if earlier < 1 => response(403, &["retry-after: 1"], ""),
        "/slow-down" | "/limited" => sized(BYTES, BYTES.len()),
        "/after-the-timeout" => response(503, &["retry-after: 40"], ""),
        "/expires" if from > 0 => status(403),
        "/expires" => sized(&BYTES[..5], BYTES.len()),
        "/no-end" if from > 0 => status(416),
        "/no-end" => [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n15\r\n", BYTES, b"\r\n"].concat(),
        "/long" => sized(&[7; 1_000], 1_000),
        "/endless" => return endless(connection).await,
        "/slow" => return trickle(connection).await,
        "/silent" => return std::future::pending().await,
        "/hop" => redirect("/good"),
        "/to-file" => redirect("file:///etc/passwd"),
        away if away.starts_with("/away?") => redirect(&away["/away?".len()..]),
        "/round" => redirect("/round"),
        "/gone" => status(410),
        "/forbidden" => status(403),
        "/broken" => status(500),
        _ => status(404),
    };
    connection.finish(answer).await
}

/// Sends chunks without end.
async fn endless(mut connection: Connection) -> std::io::Result<()> {
    connection.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").await?;
    loop {
        connection.send(b"5\r\nbytes\r\n").await?;
    }
}

/// Sends single bytes with pauses: never idle, but too slow.
async fn trickle(mut connection: Connection) -> std::io::Result<()> {
    connection.send(format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", BYTES.len())).await?;
    for byte in BYTES {
        connection.send([*byte]).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

struct Bench {
    directory: TempDir,
    inputs: Inputs,
}

/// A test setup that allows all schemes and addresses, and files below `root` in its directory.
fn bench(change: impl FnOnce(&mut Policy)) -> Bench {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap().join("root");
    std::fs::create_dir(&root).unwrap();
    let mut policy = Policy {
        schemes: vec!["file".to_owned(), "http".to_owned()],
        roots: vec![root],
        roots_named: vec![directory.path().join("named")],
        allow_private: true,
        authorities: vec![],
        max_bytes: 1_000,
        connect: Duration::from_secs(5),
        idle: Duration::from_secs(5),
        total: Duration::from_secs(10),
    };
    change(&mut policy);
    let blobs = BlobStore::open(&directory.path().join("cache"), 1 << 20, Duration::from_secs(3_600)).unwrap();
    Bench { inputs: Inputs::new(policy, blobs).unwrap(), directory }
}

impl Bench {
    fn path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    async fn bring(&self, uri: &str) -> Result<Vec<u8>, Failure> {
        self.bring_as(uri, Digest::of(BYTES), BYTES.len() as u64).await
    }

    async fn bring_as(&self, uri: &str, sha256: Digest, size: u64) -> Result<Vec<u8>, Failure> {
        let (reference, mut work) = work(uri, sha256, size);
        match self.inputs.bring(&reference, &mut work).await {
            Ok(pin) => {
                assert!(work.timeout <= Duration::from_secs(30));
                Ok(load(&pin).await.unwrap().to_vec())
            }
            Err(failure) => {
                assert_eq!(drafts(&self.path("cache")), 0, "a failed fetch leaves no files");
                Err(failure)
            }
        }
    }

    async fn code(&self, uri: &str) -> (&'static str, bool) {
        let failure = self.bring(uri).await.expect_err(uri);
        println!("{uri}: {failure:?}");
        (failure.code, failure.retryable)
    }
}

fn work(uri: &str, sha256: Digest, size: u64) -> (Reference, Attempt) {
    let reference = Reference { uri: uri.to_owned(), size };
    let work = Attempt {
        trace: None,
        log: Default::default(),
        extras: Default::default(),
        key: (JobId([7; 16]), 1),
        kind: "script".to_owned(),
        input: Bytes::new(),
        input_source: InputSource::Fetched(reference.clone()),
        input_file: None,
        input_sha256: Some(sha256),
        timeout: Duration::from_secs(30),
    };
    (reference, work)
}

#[tokio::test]
async fn https_inputs_need_a_trusted_certificate() {
    let server = Https::start(BYTES).await;
    let https = |policy: &mut Policy| policy.schemes = vec!["https".to_owned()];
    let stranger = bench(https);
    let (code, retryable) = stranger.code(&server.url("localhost", "/good")).await;
    assert_eq!((code, retryable, server.answered()), ("input_unreachable", true, 0), "no request was sent");

    let trusting = bench(|policy| {
        https(policy);
        policy.authorities = vec![server.trusted()];
    });
    assert_eq!(trusting.bring(&server.url("localhost", "/good")).await.unwrap(), BYTES);
    let (code, _) = trusting.code(&server.url("127.0.0.1", "/good")).await;
    assert_eq!((code, server.answered()), ("input_unreachable", 1), "the certificate has another name");
}

fn drafts(cache: &Path) -> usize {
    let all = std::fs::read_dir(cache).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.extension().is_some_and(|extension| extension == "draft")).count()
}

#[tokio::test]
async fn an_input_is_fetched_once_and_verified_each_time() {
    let (server, bench) = (Server::start().await, bench(|_| {}));
    assert_eq!(bench.bring(&server.url("/good")).await.unwrap(), BYTES);
    assert_eq!(bench.bring(&server.url("/good")).await.unwrap(), BYTES, "the input is cached");
    let asked = || server.asked.load(std::sync::atomic::Ordering::SeqCst);
    assert_eq!(asked(), 1);
    assert_eq!(
        bench.code(&server.url("/forbidden")).await.0,
        "input_refused",
        "the digest alone does not give access to the cached input"
    );
    assert_eq!(asked(), 2);
    // A damaged file in the cache is fetched again.
    let cached = bench.path("cache").join(hex::encode(Digest::of(BYTES).0));
    std::fs::write(&cached, [0; BYTES.len()]).unwrap();
    assert_eq!(bench.bring(&server.url("/good")).await.unwrap(), BYTES);
    assert_eq!((asked(), std::fs::read(&cached).unwrap()), (3, BYTES.to_vec()));
}

#[tokio::test]
async fn an_input_that_does_not_match_its_reference_is_refused() {
    let (server, bench) = (Server::start().await, bench(|_| {}));
    for path in ["/other", "/short", "/long", "/endless"] {
        assert_eq!(bench.code(&server.url(path)).await, ("input_mismatch", true), "{path}");
    }
    assert_eq!(bench.code(&server.url("/torn")).await, ("input_unreachable", true));
    let failure = bench.bring_as(&server.url("/good"), Digest([1; 32]), BYTES.len() as u64).await.unwrap_err();
    assert_eq!(failure.code, "input_mismatch");
    let failure = bench.bring_as(&server.url("/good"), Digest::of(BYTES), 1_001).await.unwrap_err();
    assert_eq!((failure.code, failure.retryable), ("input_too_large", true), "more than the operator allows");
}

#[tokio::test]
async fn without_a_stated_size_digest_and_worker_limit_are_checked() {
    let server = Server::start().await;
    let bench = bench(|policy| policy.max_bytes = 100);
    let good = server.url("/good");
    for _ in 0..2 {
        assert_eq!(bench.bring_as(&good, Digest::of(BYTES), 0).await.unwrap(), BYTES);
    }
    assert_eq!(bench.bring_as(&good, Digest::of(b"else"), 0).await.unwrap_err().code, "input_mismatch");
    for path in ["/long", "/endless"] {
        let code = bench.bring_as(&server.url(path), Digest::of(BYTES), 0).await.unwrap_err().code;
        assert_eq!(code, "input_too_large", "{path}");
    }
    assert_eq!(
        bench.bring_as(&good, Digest::of(b""), 0).await.unwrap_err().code,
        "input_mismatch",
        "the digest is that of an empty input"
    );
}

#[tokio::test]
async fn the_response_of_a_server_decides_whether_a_failure_is_retryable() {
    let (server, bench) = (Server::start().await, bench(|policy| policy.total = Duration::from_secs(2)));
    assert_eq!(bench.code(&server.url("/nowhere")).await, ("input_not_found", false));
    assert_eq!(bench.code(&server.url("/gone")).await, ("input_not_found", false));
    assert_eq!(bench.code(&server.url("/forbidden")).await, ("input_refused", false));
    assert_eq!(bench.code(&server.url("/broken")).await, ("input_unreachable", true));
    assert_eq!(bench.code(&server.url("/round")).await, ("input_refused", false));
    assert_eq!(bench.code(&server.url("/to-file")).await, ("input_forbidden", true));
    assert_eq!(bench.code("http://no-such-host.invalid/").await, ("input_unreachable", true));
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    assert_eq!(bench.code(&format!("http://{closed}/")).await, ("input_unreachable", true));
}

#[tokio::test]
async fn a_download_continues_where_it_broke_and_fails_only_without_progress() {
    let server = Server::start().await;
    let bench = bench(|policy| policy.idle = Duration::from_secs(2));
    assert_eq!(bench.bring(&server.url("/breaks")).await.unwrap(), BYTES);
    assert_eq!(server.asked.load(std::sync::atomic::Ordering::SeqCst), 5);
    for path in ["/no-ranges", "/no-length"] {
        assert_eq!(bench.bring(&server.url(path)).await.unwrap(), BYTES, "{path}");
    }
    for path in ["/torn", "/busy"] {
        assert_eq!(bench.code(&server.url(path)).await, ("input_unreachable", true), "{path}");
    }
}

#[tokio::test]
async fn a_download_waits_for_an_overloaded_server_while_it_can_still_succeed() {
    let bench = bench(|policy| policy.total = Duration::from_secs(600));
    for path in ["/slow-down", "/limited", "/no-end"] {
        assert_eq!(bench.bring(&Server::start().await.url(path)).await.unwrap(), BYTES, "{path}");
    }
    for (path, cause) in [("/after-the-timeout", "asks to wait for 40 s"), ("/expires", "may have expired")] {
        let failure = bench.bring(&Server::start().await.url(path)).await.unwrap_err();
        assert!(failure.detail.contains(cause), "{failure:?}");
    }
}

#[tokio::test]
async fn slow_and_silent_servers_run_into_timeouts() {
    let server = Server::start().await;
    let hasty = bench(|policy| policy.total = Duration::from_millis(500));
    assert_eq!(hasty.code(&server.url("/slow")).await, ("input_unreachable", true));
    let patient = bench(|policy| policy.idle = Duration::from_secs(2));
    assert_eq!(patient.bring(&server.url("/slow")).await.unwrap(), BYTES, "a slow server is not idle");
    let bench =
        bench(|policy| (policy.connect, policy.idle) = (Duration::from_millis(200), Duration::from_millis(200)));
    assert_eq!(bench.code(&server.url("/silent")).await, ("input_unreachable", true));
}

#[tokio::test]
async fn a_stopped_attempt_ends_its_fetch() {
    let (server, bench) = (Server::start().await, bench(|_| {}));
    let (stop, mut stopped) = oneshot::channel();
    let (reference, mut work) = work(&server.url("/silent"), Digest::of(BYTES), BYTES.len() as u64);
    stop.send(Cause::Cancelled).unwrap();
    let ended = unless_ended(bench.inputs.bring(&reference, &mut work), &mut stopped).await.unwrap_err();
    assert_eq!(ended, AttemptResult::Failed(Failure::retryable("cancelled", "")));
}

#[tokio::test]
async fn private_addresses_are_not_fetched_from() {
    let (server, bench) = (Server::start().await, bench(|policy| policy.allow_private = false));
    let port = server.port;
    for host in
        ["127.0.0.1", "localhost", "[::1]", "[::ffff:127.0.0.1]", "0x7f.1", "2130706433", "0", "169.254.169.254"]
    {
        let uri = format!("http://{host}:{port}/good");
        assert_eq!(bench.code(&uri).await, ("input_forbidden", true), "{host}");
    }
    assert_eq!(server.asked.load(std::sync::atomic::Ordering::SeqCst), 0, "nobody connected");
}

#[tokio::test]
async fn a_redirect_to_this_machine_is_refused() {
    let (server, mut bench) = (Server::start().await, bench(|policy| policy.allow_private = false));
    let port = server.port;
    // For the first request, a host name whose address counts as public.
    let first = std::net::SocketAddr::from(([127, 0, 0, 1], port));
    bench.inputs.http = http::client(&bench.inputs.policy).resolve("public.example", first).build().unwrap();
    let public = format!("http://public.example:{port}");
    assert_eq!(
        bench.bring(&format!("{public}/hop")).await.unwrap(),
        BYTES,
        "a redirect to the same server is followed"
    );
    bench.inputs.blobs.discard(&Digest::of(BYTES));
    let before = server.asked.load(std::sync::atomic::Ordering::SeqCst);
    for host in ["127.0.0.1", "localhost"] {
        let uri = format!("{public}/away?http://{host}:{port}/good");
        assert_eq!(bench.code(&uri).await, ("input_forbidden", true), "{host}");
    }
    let after = server.asked.load(std::sync::atomic::Ordering::SeqCst);
    assert_eq!(after, before + 2, "only the server with the public name was asked");
}

#[tokio::test]
async fn a_disabled_scheme_is_refused() {
    let (server, bench) = (Server::start().await, bench(|policy| policy.schemes = vec!["https".to_owned()]));
    assert_eq!(bench.code(&server.url("/good")).await, ("input_forbidden", true));
    assert_eq!(bench.code("file:///etc/passwd").await, ("input_forbidden", true));
    assert_eq!(server.asked.load(std::sync::atomic::Ordering::SeqCst), 0);
}

#[tokio::test]
async fn files_are_fetched_only_from_below_the_roots() {
    let bench = bench(|_| {});
    std::fs::write(bench.path("root/good"), BYTES).unwrap();
    std::fs::write(bench.path("root/with space"), BYTES).unwrap();
    std::fs::write(bench.path("secret"), BYTES).unwrap();
    std::fs::create_dir(bench.path("root/directory")).unwrap();
    let link = |to: &str, name: &str| std::os::unix::fs::symlink(bench.path(to), bench.path(name)).unwrap();
    link("secret", "root/escape");
    link(".", "root/up");
    link("root/good", "root/inside");
    link("root", "named");
    link("root", "unnamed");
    nix::unistd::mkfifo(&bench.path("root/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();

    let uri = |name: &str| format!("file://{}", bench.path(name).display());
    assert_eq!(bench.bring(&uri("root/good")).await.unwrap(), BYTES);
    bench.inputs.blobs.discard(&Digest::of(BYTES));
    assert_eq!(bench.bring(&uri("root/with%20space")).await.unwrap(), BYTES);
    bench.inputs.blobs.discard(&Digest::of(BYTES));
    assert_eq!(bench.bring(&uri("root/inside")).await.unwrap(), BYTES);
    bench.inputs.blobs.discard(&Digest::of(BYTES));
    assert_eq!(bench.bring(&uri("named/good")).await.unwrap(), BYTES, "the root's configured path may be used");
    bench.inputs.blobs.discard(&Digest::of(BYTES));
    assert_eq!(bench.code(&uri("unnamed/good")).await.0, "input_forbidden", "a path outside the roots is not opened");

    let mut escapes = String::new();
    for name in
        ["secret", "root/escape", "root/up/secret", "root/../secret", "root/%2e%2e/secret", "nothing", "root-x/y"]
    {
        let (code, retryable) = bench.code(&uri(name)).await;
        write!(escapes, "{name}={code}/{retryable} ").unwrap();
    }
    assert_eq!(escapes.matches("=input_forbidden/true").count(), 7, "{escapes}");
    assert_eq!(bench.code(&uri("root/nothing")).await, ("input_not_found", false));
    assert_eq!(bench.code(&uri("root/directory")).await.0, "input_refused");
    assert_eq!(bench.code(&uri("root/pipe")).await.0, "input_refused");
    assert_eq!(bench.code("file://elsewhere/x").await, ("input_refused", false));
    std::fs::write(bench.path("root/good"), b"longer than it was said to be").unwrap();
    assert_eq!(bench.code(&uri("root/good")).await, ("input_mismatch", true));
}
