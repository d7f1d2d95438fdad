//! The secrets of tokens and invitations are in nothing that a node writes.

use std::fs;
use std::io::{Cursor, Read as _};
use std::path::Path;
use std::time::Duration;

use ciro_backup::format;
use ciro_domain::access::{TokenSecret, WorkerInvitation};
use serde_json::json;

use crate::access::{create, node_with_tokens, text};

/// Bytes in hexadecimal, because texts are searched faster than bytes.
struct Searched(String);

impl Searched {
    fn of(bytes: &[u8]) -> Self {
        Self(hex::encode(bytes))
    }

    fn has(&self, part: &[u8]) -> bool {
        self.0.contains(&hex::encode(part))
    }
}

/// The content of all files below `dir`, sockets left out.
fn content(dir: &Path) -> Vec<u8> {
    let mut all = vec![];
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(content(&path));
        } else if path.is_file() {
            all.extend(fs::read(&path).unwrap());
        }
    }
    all
}

/// The uncompressed content of a backup.
fn unpacked(backup: Vec<u8>) -> Vec<u8> {
    let (mut file, mut content) = (Cursor::new(backup), vec![]);
    for section in format::check(&mut file).unwrap().sections {
        format::open(&mut file, &section).unwrap().read_to_end(&mut content).unwrap();
    }
    content
}

#[tokio::test]
async fn secrets_are_in_no_log_no_data_and_no_backup() {
    const NAME: &str = "a-name-that-is-found";
    let (mut node, admin) = node_with_tokens(&[("RUST_LOG", "trace")]).await;
    let (first, id) = create(&node, &admin, json!({"name": NAME, "rights": ["submit"]})).await;
    let rotated = node.ask("POST", &format!("/tokens/{id}/rotate")).token(&admin).send().await;
    let second = text(&rotated.body["secret"]);
    let invited = node.ask("POST", "/admission/invitations").token(&admin).send().await;
    let invitation = text(&invited.body["invitation"]);
    for token in [&first, &second] {
        let listed = node.ask("GET", "/jobs").token(token).send().await;
        assert_eq!(listed.status, 200, "the earlier secret is valid for a while: {}", listed.text);
    }
    let incomplete = node.ask("GET", "/jobs").token(&second[..second.len() - 1]).send().await;
    assert_eq!((incomplete.status, incomplete.code()), (401, "token_unknown"), "{}", incomplete.text);
    let backup = node.http.get(format!("{}/cluster/backup", node.api)).bearer_auth(&admin).send().await.unwrap();
    let backup = backup.bytes().await.unwrap().to_vec();
    assert!(node.stop(Duration::from_secs(20)).await, "the node did not stop\n{}", node.log());

    let tokens = [&admin, &first, &second];
    let mut secrets: Vec<Vec<u8>> =
        tokens.iter().map(|token| token.parse::<TokenSecret>().unwrap().secret.to_vec()).collect();
    secrets.push(invitation.parse::<WorkerInvitation>().unwrap().0.to_vec());
    // Without its last character, which the incomplete copy lacks.
    let texts = tokens.into_iter().chain([&invitation]).map(|text| text.rsplit('_').next().unwrap());
    secrets.extend(texts.map(|text| text.as_bytes()[..text.len() - 1].to_vec()));
    for (place, bytes, known) in [
        ("the log", fs::read(node.dir().join("log")).unwrap(), "TRACE"),
        ("the data directory", content(&node.dir().join("data")), NAME),
        ("a backup", unpacked(backup), NAME),
    ] {
        let searched = Searched::of(&bytes);
        assert!(searched.has(known.as_bytes()), "{place} was not searched");
        let found = secrets.iter().position(|secret| searched.has(secret));
        assert_eq!(found, None, "{place} contains a secret");
    }
}
