//! The rules and the faults of cloud buckets, which a proxy adds to a real server.

use ciro_base::clock;
use ciro_base::test_http::Request;

use super::*;
use crate::harness::http_proxy::{HttpProxy, Reply};

const KEYS: &str = "[default]\naws_access_key_id = ciro\naws_secret_access_key = only-for-tests\n";

struct Cloud {
    cluster: Cluster,
    proxy: HttpProxy,
    _server: Process,
    root: tempfile::TempDir,
}

async fn start(rule: impl FnMut(&Request, Option<&Reply>) -> Option<Reply> + Send + 'static) -> Cloud {
    let (root, port) = (tempfile::tempdir().unwrap(), ports::free());
    let (server, proxy) = (serve(root.path(), port).await, HttpProxy::start(format!("127.0.0.1:{port}")).await);
    proxy.set(rule);
    let (keys, endpoint) = (root.path().join("keys"), format!("http://{}", proxy.address));
    fs::write(&keys, KEYS).unwrap();
    let named = [
        ("S3_ENDPOINT", &*endpoint),
        ("S3_BUCKET", "ciro"),
        ("S3_CREDENTIALS_FILE", keys.to_str().unwrap()),
        ("DELETE_AFTER_SECS", "4"),
    ];
    let settings = named.map(|(key, value)| (format!("CIRO__FILES__{key}"), value.to_owned()));
    Cloud { cluster: Cluster::start_as(1, 0, "ciro-test", settings.into()).await, proxy, _server: server, root }
}

fn error(status: u16, code: &str) -> Reply {
    (status, vec![], format!("<Error><Code>{code}</Code><Message>Says the server</Message></Error>").into())
}

fn as_google(request: &Request, reply: Option<&Reply>) -> Option<Reply> {
    if request.method.starts_with('P') && request.header("content-length").is_none() {
        return Some(error(411, "MissingContentLength"));
    }
    let (status, _, body) = reply.filter(|_| request.path.contains("list-type"))?;
    let listing =
        String::from_utf8_lossy(body).replace("s3.amazonaws.com/doc/2006-03-01/", "doc.s3.amazonaws.com/2006-03-01");
    Some((*status, vec![], listing.into()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh s3"]
async fn files_of_any_size_are_stored_by_googles_rules_and_read_in_large_parts() {
    let Cloud { cluster, proxy, .. } = &mut start(as_google).await;
    until(secs(60), "the node has tested the bucket", async || (proxy.count("DELETE") > 0).then_some(())).await;
    let large = cluster.file("large", &random(30 << 20));
    for file in [&cluster.file("empty", b""), &large] {
        cluster.cli(0, &["file", "put", file]);
    }
    cluster.add_worker_with("[jobs.size]\ncommand = ['wc', '-c']");
    proxy.count("");
    assert_eq!(cluster.cli(0, &["job", "run", "--type", "size", &large]), "31457280\n");
    assert!((15..20).contains(&proxy.count("GET")));
    until_health(cluster, 0, "healthy", "2 files").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh s3"]
async fn an_upload_outlasts_20_seconds_of_503_and_a_lost_answer() {
    let Cloud { cluster, proxy, .. } = &start(|_, _| None).await;
    until(secs(60), "the node has tested the bucket", async || (proxy.count("DELETE") > 0).then_some(())).await;
    let (mut since, mut has_lost) = (None, false);
    proxy.set(move |request, reply| {
        if request.path.contains("partNumber=2") && since.get_or_insert_with(clock::instant).elapsed() < secs(20) {
            return Some(error(503, "SlowDown"));
        }
        let is_completed = reply.is_some() && request.method == "POST" && request.path.contains("uploadId");
        (is_completed && !std::mem::replace(&mut has_lost, true)).then(|| error(504, "GatewayTimeout"))
    });
    let file = random(17 << 20);
    cluster.cli(0, &["file", "put", &cluster.file("input", &file)]);
    assert_eq!(proxy.count("partNumber=1"), 1, "nothing was sent twice");
    let copy = cluster.file("copy", b"");
    cluster.cli(0, &["file", "get", &hex::encode(ciro_domain::Digest::of(&file).0), "--output", &copy]);
    assert!(fs::read(copy).unwrap() == file);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh s3"]
async fn a_missing_right_a_wrong_clock_and_expired_keys_are_named_until_they_are_fixed() {
    let headers = [("date", "Tue, 01 Jan 2019 00:00:00 GMT"), ("x-amz-bucket-region", "eu-north-1")];
    let denied = (403, headers.map(|(name, value)| (name.into(), value.into())).into(), error(403, "AccessDenied").2);
    let Cloud { cluster, proxy, root, .. } =
        &start(move |request, _| (request.method == "PUT").then(|| denied.clone())).await;
    let cause =
        "write: it answers 403 Forbidden AccessDenied: Says the server; its region is eu-north-1; this node's clock";
    until_health(cluster, 0, "degraded", cause).await;

    proxy.set(|request, _| request.path.contains("list-type").then(|| error(404, "NoSuchKey")));
    until_health(cluster, 0, "degraded", "must not name the bucket").await;

    fs::write(root.path().join("keys"), format!("{KEYS}aws_session_token = old")).unwrap();
    proxy.set(|request, _| request.path.contains("Security-Token=old").then(|| error(400, "ExpiredToken")));
    assert!(put(&cluster.client, 0, b"a").await.body["detail"].to_string().contains("ExpiredToken"));
    fs::write(root.path().join("keys"), KEYS).unwrap();
    assert_eq!(put(&cluster.client, 0, b"a").await.status, 201);
    until_health(cluster, 0, "healthy", "1 file,").await;
}
