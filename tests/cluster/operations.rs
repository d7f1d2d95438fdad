//! Runs every command of the pages on operations, consistency and access, unchanged.
//!
//! A block marked `sh` must end successfully. One marked `sh node` starts a node that is not a member yet, and runs
//! until the test ends.

use std::fs;
use std::process::Command;

use crate::harness::cluster::Cluster;
use crate::harness::programs;

/// The pages, in the order in which their commands are run.
const PAGES: [&str; 7] = [
    include_str!("../../docs/operations/members.md"),
    include_str!("../../docs/operations/disks.md"),
    include_str!("../../docs/operations/stored-files.md"),
    include_str!("../../docs/operations/backup.md"),
    include_str!("../../docs/operations/upgrades.md"),
    include_str!("../../docs/operations/monitoring.md"),
    include_str!("../../docs/internals/consistency.md"),
];

/// The page on access. Its commands build on each other, so one shell runs them all.
const ACCESS: &str = include_str!("../../docs/guides/access.md");

struct Block {
    /// The heading above the block.
    heading: String,
    starts_a_node: bool,
    text: String,
}

/// All blocks of the pages that are marked as commands.
fn blocks(pages: &[&str]) -> Vec<Block> {
    let (mut heading, mut found, mut open) = (String::new(), Vec::new(), None::<Block>);
    for line in pages.iter().flat_map(|page| page.lines()) {
        match (&mut open, line) {
            (None, "```sh" | "```sh node") => {
                let starts_a_node = line.ends_with("node");
                open = Some(Block { heading: heading.clone(), starts_a_node, text: String::new() });
            }
            (Some(_), "```") => found.extend(open.take()),
            (Some(block), line) => block.text += &format!("{line}\n"),
            (None, line) => {
                if line.starts_with('#') {
                    line.clone_into(&mut heading);
                }
            }
        }
    }
    assert!(open.is_none(), "a block is not closed");
    found
}

/// Runs the text as a shell would run typed lines: one after the other, until one fails.
fn shell(text: &str, variables: &[(&str, String)], dir: &std::path::Path) -> Command {
    let bin = programs::coordinator();
    let path = format!("{}:{}", bin.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = programs::clean("bash".into());
    command.args(["-euo", "pipefail", "-c", text]).current_dir(dir).env("PATH", path);
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command
}

/// Like [`shell`], and waits for the end, with a time limit.
fn run(text: &str, variables: &[(&str, String)], dir: &std::path::Path) -> Result<String, String> {
    let mut command = shell(r#"exec timeout 120 bash -euo pipefail -c "$TEXT""#, variables, dir);
    let output = command.env("TEXT", text).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).into_owned();
    if output.status.success() { Ok(said) } else { Err(format!("{}\n{said}", output.status)) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_in_the_operations_pages_works_where_tokens_are_required() {
    let mut cluster = Cluster::start_with_spares(3, 2, 1).await;
    let ticket = cluster.client.submit(0, &cluster.client.mark(0.05)).await;
    cluster.client.ended(0, &ticket.id, crate::secs(20)).await;
    let dir = tempfile::tempdir().unwrap();
    fs::copy(cluster.config(), dir.path().join("coordinator.toml")).unwrap();
    let token = cluster.create_token(0, "ops", "admin");
    cluster.client.set_token(&token);
    cluster.cli(0, &["access", "require"]);
    fs::write(dir.path().join("ops.header"), format!("Authorization: Bearer {token}\n")).unwrap();
    // Of the two nodes that join, the first one is removed again.
    let (mut coming, leaving) = (3..5, 3);
    let mut variables = vec![
        ("API", cluster.api(0)),
        ("CIRO_TOKEN", token),
        ("MEMBER", cluster.nodes[0].address()),
        ("ID", cluster.nodes[leaving].id.clone()),
    ];
    for Block { heading, starts_a_node, text } in blocks(&PAGES) {
        println!("{heading}:\n{text}");
        if starts_a_node {
            let node = coming.next().expect("the pages start two nodes");
            variables.push(("ADDRESS", cluster.nodes[node].address()));
            cluster.launch_with(node, shell(&format!("exec {text}"), &variables, dir.path()));
            if text.contains("--invitation") {
                cluster.voters(0, &[0, 1, 2, node]).await;
            }
            continue;
        }
        match run(&text, &variables, dir.path()) {
            Ok(said) => println!("{said}"),
            Err(said) => panic!("under \"{heading}\":\n{text}\n{said}"),
        }
        if text.contains("cluster remove") {
            cluster.retire(leaving).await;
        }
        // The next block begins when the changes of this one are complete.
        cluster.all_ready().await;
    }
    assert!(coming.is_empty() && cluster.nodes[leaving].absent, "the pages do not add two nodes and remove one");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_in_the_access_guide_works() {
    let cluster = Cluster::start(3, 1).await;
    let dir = tempfile::tempdir().unwrap();
    let variables = [
        ("CIRO_NODE", cluster.api(0)),
        ("DATA", cluster.nodes[0].dir.join("data").display().to_string()),
        // `login` would keep its file there.
        ("HOME", dir.path().display().to_string()),
    ];
    let text: String = blocks(&[ACCESS]).into_iter().map(|block| block.text).collect();
    match run(&text, &variables, dir.path()) {
        Ok(said) => println!("{said}"),
        Err(said) => panic!("{text}\n{said}"),
    }
    let stranger = cluster.client.get(0, "/jobs").await.expect("the node answers");
    assert_eq!(stranger.status, 401, "the page does not end with a cluster that requires tokens");
    cluster.client.set_token(fs::read_to_string(dir.path().join("ops.token")).unwrap().trim());
    cluster.finish().await;
}
