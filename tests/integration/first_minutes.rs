//! The lines that a newcomer types: configuration, the first start and token, and certificates from `openssl`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::Signal;

use crate::harness::ports;
use crate::harness::process::Process;
use crate::node::Node;

const SNIPPETS: &str = r#"
database_url = "postgresql://127.0.0.1:1/ciro"
[blockchain]
rpc_url = "https://rpc.invalid"
job_manager_address = "0x00bf025663b8a7c7e43393f082b10afe66bd9ddb06fb5e521e3adbcf693094bd"
[kafka]
bootstrap_servers = ["localhost:9092"]
job_topic = "ciro.jobs"
worker_topic = "ciro.workers"
result_topic = "ciro.results"
[network]
p2p_port = PORT
discovery_enabled = true
gossip_enabled = true
mdns_enabled = false
"#;

/// A shell in `directory` that has the programs on its `PATH`.
fn shell(directory: &Path, line: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_ciro-coordinator")).parent().unwrap();
    let mut shell = Command::new("bash");
    shell.args(["-ec", &format!("PATH={}:$PATH; exec 2>&1; {line}", programs.display())]).current_dir(directory);
    shell.env_remove("RUST_LOG");
    shell
}

/// The exit code of a line, and all that it printed.
fn typed(directory: &Path, line: &str) -> (i32, String) {
    let output = shell(directory, line).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn works(directory: &Path, line: &str) -> String {
    let (code, said) = typed(directory, line);
    assert_eq!(code, 0, "{line}: {said}");
    said
}

async fn until_contains(words: &str, text: impl Fn() -> String) -> String {
    let begun = clock::instant();
    loop {
        let text = text();
        if text.contains(words) {
            return text;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "no {words:?} in {text}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_production_node_starts_from_generated_files_and_says_how_to_get_a_token() {
    let directory = tempfile::tempdir().unwrap();
    let (here, api, p2p) = (directory.path(), ports::free(), ports::free());
    works(here, "ciro-coordinator generate-config development config/coordinator.toml");
    works(here, "ciro-coordinator generate-config production config/coordinator.toml");
    let start = format!(
        "RUST_LOG=warn exec ciro-coordinator start --config config/coordinator.toml --environment production \
         --data-dir node --api-bind 127.0.0.1:{api} --p2p-port {p2p} >log 2>&1"
    );
    let _node = Process::spawn("the node", &mut shell(here, &start), &here.join("log"));
    let log = until_contains("token create", || fs::read_to_string(here.join("log")).unwrap_or_default()).await;
    assert!(log.lines().all(|line| line.contains("ciro::")), "a library warns of a normal start: {log}");
    let command = &log[log.find("ciro-coordinator --local").unwrap()..];
    works(here, &format!("umask 077; {} >token 2>/dev/null", command.split(['"', '\n']).next().unwrap()));
    let client = format!("ciro-coordinator --node 127.0.0.1:{api}");
    works(here, &format!("{client} --token-file token job list"));
    let (code, said) = typed(here, &format!("{client} --token-file - job submit --type sha256 - <token"));
    assert!(code == 2 && said.contains("named twice"), "{said}");

    works(here, "echo '# mine' >>config/coordinator.toml");
    assert_eq!(typed(here, "ciro-coordinator generate-config production config/coordinator.toml").0, 4);
}

#[tokio::test]
async fn the_four_snippets_start_a_node_that_names_what_it_does_not_use() {
    let directory = tempfile::tempdir().unwrap();
    let (here, port) = (directory.path(), ports::free());
    fs::write(here.join("node.toml"), SNIPPETS.replace("PORT", &port.to_string())).unwrap();
    let start = format!(
        "RUST_LOG=ciro_worker::coordinator=trace exec ciro-coordinator start --config node.toml \
         --api-bind 127.0.0.1:{port} >log 2>&1"
    );
    let _node = Process::spawn("the node", &mut shell(here, &start), &here.join("log"));
    let log = until_contains(" ready ", || fs::read_to_string(here.join("log")).unwrap_or_default()).await;
    let (_, health) = typed(here, "ciro-coordinator --local --json health");
    assert!(log.contains("uses only UDP"), "{log}");
    for words in ["set kafka.enabled = true", "set blockchain.enabled = true"] {
        assert!(log.contains(words) && health.contains(words), "{words}: {log}\n{health}");
    }
    works(here, "ciro-coordinator --local job submit --type sha256 --payload hello");
}

#[tokio::test]
async fn certificates_from_openssl_work_or_the_warning_names_the_cause() {
    let directory = tempfile::tempdir().unwrap();
    let here = directory.path();
    works(
        here,
        "new='openssl req -x509 -newkey rsa:2048 -nodes -days 90'
        $new -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout own.key -out own.pem
        $new -subj /CN=ca -keyout ca.key -out ca.pem
        sign() { openssl req -new -key own.key -subj /CN=localhost | openssl x509 -req -CA ca.pem -CAkey ca.key -days 90 $@; }
        echo subjectAltName=DNS:localhost >names; sign -extfile names >leaf.pem
        cp own.pem tls.pem; cp own.key tls.key",
    );
    let [certificate, key] = ["tls.pem", "tls.key"].map(|name| here.join(name).display().to_string());
    let mut node =
        Node::start_with(&[("CIRO__API__TLS_CERTIFICATE_FILE", &certificate), ("CIRO__API__TLS_KEY_FILE", &key)]).await;
    let url = node.api.replace("http://127.0.0.1", "https://localhost");
    works(here, &format!("SSL_CERT_FILE=own.pem ciro-coordinator --node {url} status"));
    for (change, logged) in [
        ("cat ca.pem leaf.pem >tls.pem", "must come first"),
        (r"printf '\357\273\277' | cat - leaf.pem ca.pem >tls.pem", "has a new certificate"),
        ("openssl pkcs8 -topk8 -in own.key -passout pass:abcd -out tls.key", "the key is encrypted"),
        ("openssl genpkey -algorithm ED448 -out tls.key", "supported are RSA"),
    ] {
        works(here, change);
        node.signal(Signal::SIGHUP);
        until_contains(logged, || node.log()).await;
    }
    works(here, &format!("SSL_CERT_FILE=ca.pem ciro-coordinator --node {url} status"));
}
