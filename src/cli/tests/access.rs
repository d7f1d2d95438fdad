//! Tests which tokens the nodes get to see, and the socket of a node.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use ciro_base::secret::Secret;
use ciro_base::tasks::Tasks;
use clap::Parser;
use serde_json::json;

use super::{Asked, Reply, Server, client, problem};
use crate::connection::client::{Call, Client};
use crate::connection::credential::{Credential, choose};
use crate::connection::login_file::Login;
use crate::{Cli, Remote, block_on};

/// The tokens that a server was shown, in order.
fn shown(server: &Server) -> Vec<Option<String>> {
    server.asked().into_iter().map(|asked| asked.token).collect()
}

#[test]
fn the_file_is_read_again_after_a_node_has_refused_its_token() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "old").unwrap();
    let path = file.path().to_owned();
    let server = Server::new(move |before, _| {
        if before > 0 {
            return Reply::Json(200, json!({}));
        }
        fs::write(&path, "new\r\n").unwrap();
        problem(401, "token_revoked")
    });
    let credential = Credential::given(file.path().to_str(), None).unwrap();
    let client = client(&[&server.url], 1_000).showing(credential);
    block_on(async {
        // This call would not be repeated if its outcome were unknown.
        client.call(&Call::post("/cluster/transfer-leadership").body(json!({ "to": "n" }))).await?;
        client.call(&Call::get("/status")).await?;
        Ok(())
    })
    .unwrap();
    assert_eq!(shown(&server), ["old", "new", "new"].map(|token| Some(format!("Bearer {token}"))));
    assert_eq!(server.asked()[1].body, json!({ "to": "n" }));
}

#[test]
fn a_refused_token_is_final_and_has_its_exit_code_and_hint() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "same").unwrap();
    for (status, code) in [(401, "token_missing"), (403, "not_allowed")] {
        let server = Server::new(move |_, _| problem(status, code));
        let credential = Credential::given(file.path().to_str(), None).unwrap();
        let client = client(&[&server.url], 5_000).showing(credential);
        let called = block_on(async { client.call(&Call::get("/jobs")).await.map(drop) }).unwrap_err();
        let opened = block_on(async { client.open("/events", &[]).await.map(drop) }).unwrap_err();
        for failure in [called, opened] {
            assert_eq!((failure.code(), failure.hint.as_deref()), (4, Some("none")), "{failure}");
        }
        assert_eq!(server.asked().len(), 2, "nothing is repeated");
    }
}

#[test]
fn a_stored_token_never_reaches_another_node() {
    let servers = [(); 2].map(|()| Server::new(|_, _| Reply::Json(200, json!({}))));
    let urls = servers.each_ref().map(|server| server.url.clone());
    let login = Login::new(vec![urls[0].clone()], Secret::new("t"));
    let (nodes, credential) = choose(urls.to_vec(), None, || Ok(Some(login))).unwrap();
    let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
    let client = client(&nodes, 1_000).showing(credential);
    block_on(async {
        client.ask(0, &Call::get("/status")).await?;
        client.ask(1, &Call::get("/status")).await?;
        client.without_token().ask(0, &Call::get("/status")).await?;
        Ok(())
    })
    .unwrap();
    assert_eq!(servers.each_ref().map(shown), [vec![Some("Bearer t".to_owned()), None], vec![None]]);
}

#[test]
fn the_socket_of_a_node_may_be_named_or_not() {
    let local = |line: &str| Cli::try_parse_from(line.split(' ')).unwrap().remote.local;
    assert_eq!(local("x status"), None);
    assert_eq!(local("x --local status").as_deref(), Some(""));
    assert_eq!(local("x status --local=/data --json").as_deref(), Some("/data"));
}

#[test]
fn calls_go_through_the_socket_without_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("admin.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    Tasks::thread("test-socket", move || {
        let (stream, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let has_token = lines.any(|line| line.to_lowercase().starts_with("authorization"));
        let body = format!("{{\"token\":{has_token}}}");
        write!(&stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    })
    .unwrap();
    let remote = Remote { local: Some(dir.path().to_str().unwrap().to_owned()), patience: 5, ..Remote::default() };
    block_on(async {
        let answer = remote.client()?.call(&Call::get("/access/me")).await?;
        assert_eq!((answer.body, answer.node), (json!({ "token": false }), socket.display().to_string()));
        Ok(())
    })
    .unwrap();

    let missing = Client::local(&dir.path().join("no.sock"), Duration::ZERO).unwrap();
    let failure = block_on(async { missing.call(&Call::get("/status")).await.map(drop) }).unwrap_err();
    assert_eq!(failure.code(), 3);
    assert!(failure.message.contains("no.sock") && failure.hint.unwrap().contains("--local="));
}

/// Runs a command with the token `t` against servers, and returns its exit code.
fn line(line: &str, servers: &[&Server]) -> u8 {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "t").unwrap();
    let mut cli = Cli::try_parse_from(format!("x {line}").split(' ')).unwrap();
    cli.remote.node = servers.iter().map(|server| server.url.clone()).collect();
    cli.remote.token_file = file.path().to_str().map(str::to_owned);
    crate::run(cli).map_or_else(|failure| failure.code(), |()| 0)
}

fn lines(server: &Server) -> Vec<String> {
    server.asked().into_iter().map(|asked| asked.line).collect()
}

/// A node that knows the token `t` with these rights, and requires tokens once it was told so.
fn node(rights: &'static [&'static str]) -> Server {
    let required = std::sync::atomic::AtomicBool::new(false);
    Server::new(move |_, asked: &Asked| {
        use std::sync::atomic::Ordering::Relaxed;
        if asked.line == "POST /access" {
            required.store(asked.body["required"] == true, Relaxed);
        }
        match asked.token {
            None if required.load(Relaxed) => problem(401, "token_missing"),
            None => Reply::Json(200, json!({ "token": null, "rights": ["operate"] })),
            Some(_) => Reply::Json(200, json!({ "token": "id", "name": "ops", "rights": rights })),
        }
    })
}

#[test]
fn tokens_become_required_only_if_every_node_knows_an_administrators() {
    let (first, second) = (node(&["admin"]), node(&["operate"]));
    assert_eq!(line("access require", &[&first, &second]), 4);
    for server in [&first, &second] {
        assert_eq!(lines(server), ["GET /access/me"], "nothing was changed");
    }
    let second = node(&["admin"]);
    assert_eq!(line("access require --try 10m", &[&first, &second]), 0);
    let asked = first.asked();
    assert_eq!(lines(&first)[1..], ["GET /access/me", "POST /access", "GET /access/me", "GET /access/me"]);
    assert_eq!(asked[2].body, json!({ "required": true, "trial_secs": 600 }));
    assert_eq!((asked[3].token.as_deref(), asked[4].token.as_deref()), (Some("Bearer t"), None));
}

#[test]
fn commands_about_access_send_the_right_requests() {
    let cases = [
        (
            "token create --name ci --can spend,read --charge 0x1,0x2 --expires 90d --rate 5",
            "POST /tokens",
            json!({
                "name": "ci", "rights": ["spend", "read"], "client": null, "accounts": ["0x1", "0x2"], "rate": 5,
                "ttl_secs": 7_776_000, "only_trusted": false, "prepaid": false, "max_price": null,
            }),
        ),
        ("token rotate a/b", "POST /tokens/a%2Fb/rotate", json!({ "grace_secs": 86_400 })),
        ("token revoke id", "DELETE /tokens/id", json!(null)),
        ("token revoke ciro_t_id_secret", "DELETE /tokens/id", json!(null)),
        ("token revoke id --force", "DELETE /tokens/id?force=true", json!(null)),
        ("access optional", "POST /access", json!({ "required": false })),
        ("access kafka --no-spend", "POST /access/kafka", json!({ "spend": false, "accounts": ["any"] })),
        ("access kafka --charge none", "POST /access/kafka", json!({ "spend": true, "accounts": [] })),
        ("worker admission", "GET /admission", json!(null)),
        ("worker admission closed --yes", "POST /admission", json!({ "closed": true })),
        ("worker invite --expires 2h", "POST /admission/invitations", json!({ "ttl_secs": 7_200 })),
        ("worker admit w", "POST /admission/workers/w", json!(null)),
        ("worker dismiss attic", "DELETE /admission/workers/w", json!(null)),
        ("audit", "GET /audit?consistency=linearizable&limit=1000", json!(null)),
        ("audit --after 255", "GET /audit?consistency=linearizable&limit=1000&cursor=00000000000000ff", json!(null)),
        ("access kafka --spend", "GET /access?consistency=linearizable", json!(null)),
    ];
    for (command, request, body) in cases {
        let server = Server::new(|_, asked| {
            let is_list = asked.line.starts_with("GET /workers");
            let workers = if is_list { json!([{ "id": "w", "name": "attic" }]) } else { json!(["w"]) };
            Reply::Json(200, json!({ "kafka": { "spend": true, "accounts": ["any"] }, "workers": workers }))
        });
        assert_eq!(line(command, &[&server]), 0, "{command}");
        let last = server.asked().pop().unwrap();
        assert_eq!((last.line.as_str(), last.body), (request, body), "{command}");
    }
}
