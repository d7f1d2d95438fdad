//! `cluster restore` and `cluster recover`: commands that change a data directory while no node runs on it.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use ciro_backup::read::Backup;
use ciro_base::files;
use ciro_config::Config;
use ciro_consensus::{self as consensus, Findings};
use ciro_domain::apply::restore::{Sinks, Through};
use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::journal::Sink;
use ciro_domain::state::archive::Segment;
use ciro_domain::{Digest, NodeId, State};
use ciro_mesh::Identity;
use ciro_storage::{self as storage, OpenOptions};
use ciro_submission::json_format::time;
use serde_json::json;

use super::backup::{files_and_size, given, open, refused as not_usable};
use super::restore_files;
use crate::Remote;
use crate::error::{Failure, Kind, cannot};
use crate::node::node_config::{refused, variables};
use crate::node::start::NodeArgs;
use crate::terminal::output;
use crate::terminal::output::say;

/// The node's store, in its data directory.
const STORE: &str = "store";

/// The temporary name of a new store, which is renamed when it is complete.
const PARTIAL_STORE: &str = "store.restoring";

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// The backup to restore; - is standard input
    file: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    /// Voters of the new cluster including this node, as comma separated multiaddrs with /p2p/; the same on all nodes
    #[arg(long, value_name = "MULTIADDRS")]
    members: Option<String>,
    /// Which events of the backup Kafka already has: continue (as recorded in the backup), skip (all), or the number of
    /// the last one
    #[arg(long, value_name = "THROUGH", default_value = "continue", value_parser = through)]
    kafka: SinkPosition,
    /// The same for settlement on chain. Skipped events are never settled, and neither are parked stages, retries and
    /// transactions in flight. A job that waits for its registration continues to wait until its deadline or
    /// cancellation
    #[arg(long, value_name = "THROUGH", default_value = "continue", value_parser = through)]
    chain: SinkPosition,
    /// Restore with another network.name. Events then get other ids, so consumers treat them as new
    #[arg(long)]
    other_network: bool,
}

#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// What the operator knows about how far a sink has the events. `None` to use the position in the backup.
#[derive(Clone, Copy, Debug)]
struct SinkPosition(Option<Through>);

fn through(text: &str) -> Result<SinkPosition, String> {
    match text {
        "continue" => Ok(SinkPosition(None)),
        "skip" => Ok(SinkPosition(Some(Through::All))),
        number => {
            let expected = |_| "expected continue, skip, or the number of an event".to_owned();
            Ok(SinkPosition(Some(Through::Entry(number.parse().map_err(expected)?))))
        }
    }
}

fn load(node: &NodeArgs, members: &Option<String>) -> Result<Config, Failure> {
    let sources = node.sources(variables(), &[("cluster.initial_members", members)]);
    Ok(Config::load(&sources).map_err(|error| refused(&error))?.0)
}

// ------------------------------------------------------------------ restore

pub async fn restore(args: RestoreArgs, remote: &Remote) -> Result<(), Failure> {
    let config = load(&args.node, &args.members)?;
    let (data, key) = (&config.node.data_dir, &config.node.key_file);
    fs::create_dir_all(data).map_err(|error| cannot("make directory", data, &error))?;
    must_be_empty(data, key)?;
    let file = given(&args.file)?;
    let backup = open(&file)?;
    backup.restorable().map_err(|error| not_usable(&args.file, &error))?;
    let identity = Identity::load_or_create(key).map_err(|error| Failure::because("open identity", &error))?;
    let members = members(&config, identity.id())?;
    must_be_new(&backup, &members, &config, args.other_network)?;
    if let Some(warning) = consensus::even_voters(members.len()) {
        say(&format!("warning: {warning}"));
    }

    let sinks = [(Sink::Kafka, args.kafka), (Sink::Chain, args.chain)];
    let sinks: Sinks = sinks.into_iter().filter_map(|(sink, known)| Some((sink, known.0?))).collect();
    let header = backup.header.clone();
    // Included in the state hash, so that nodes restored with different members do not have the same state.
    let mut name = members.clone();
    name.sort();
    let name = Digest::of(name.join(",").as_bytes());
    let state =
        backup.state.clone().restored(&sinks, header.term, name).map_err(|error| Failure::usage(error.to_string()))?;
    let directory = config.file_options().directory;
    restore_files::write(&backup, file.path(), &directory).await?;
    let (included, lacking) = backup.files_included_and_lacking();
    create_store(data, identity.id(), &members, &state, (&backup, file.path())).await?;
    let unfinished = state.active_jobs_after(None);
    let may_be_billed_again = unfinished.filter(|job| job.spec.is_backed() || job.spec.is_paid_from_credit()).count();
    let told = json!({
        "node_id": identity.id().to_string(),
        "data_dir": data,
        "restored_index": header.index,
        "index": state.applied(),
        "term": state.applied_term(),
        "state_hash": hex::encode(state.hash().0),
        "jobs": header.jobs,
        "jobs_billed_again": may_be_billed_again,
        "members": members,
        "files": {"restored": included, "lacking": lacking},
    });
    warn_of_rules(&backup.state, &state);
    if may_be_billed_again > 0 {
        say(&format!(
            "warning: deposits or credit pay for {may_be_billed_again} unfinished jobs. Those that the old cluster has finished since \
             may be billed again"
        ));
    }
    if lacking.files > 0 {
        say(&format!(
            "warning: the backup lacks the bytes of {}. Before the nodes start, copy the directory `files` of an old node \
             to {} on at least one of them",
            files_and_size(lacking),
            directory.display()
        ));
    }
    if remote.json {
        return output::json(&told);
    }
    output::thing(&told)?;
    output::line("\nRestore the same file with the same members on each of the other members, then start all of them.")
}

/// Says in which rules and rights the restored cluster may differ from the old one.
fn warn_of_rules(backed_up: &State, state: &State) {
    if backed_up.is_below_floor() {
        say(&format!(
            "warning: the feature level was raised from {} to {}, which changes prices and bills: see \
             docs/reference/releases.md. The release that took the backup cannot start on this data",
            backed_up.level(),
            state.level()
        ));
    }
    if state.access().tokens().next().is_some() {
        say(
            "warning: tokens and admitted workers are those of the backup. Repeat each later `uninvite` and `token revoke`",
        );
    }
}

/// Checks that the data directory contains only the node's key, stored files, the rest of an interrupted attempt, and
/// `lost+found`.
fn must_be_empty(data: &Path, key: &Path) -> Result<(), Failure> {
    let known = [key.file_name(), Some(OsStr::new("files")), Some(OsStr::new("lost+found"))];
    for entry in fs::read_dir(data).map_err(|error| cannot("read", data, &error))? {
        let path = entry.map_err(|error| cannot("read", data, &error))?.path();
        if path == data.join(PARTIAL_STORE) {
            fs::remove_dir_all(&path).map_err(|error| cannot("remove", &path, &error))?;
        } else if !known.contains(&path.file_name()) {
            let message = format!("{} is not empty: it holds {}", data.display(), path.display());
            return Err(Failure::new(Kind::Refused, message).hint(
                "restore the backup into a new data directory, which can contain only the node's key and `files`",
            ));
        }
    }
    Ok(())
}

/// The configured members of the new cluster, which must include this node.
fn members(config: &Config, own: NodeId) -> Result<Vec<String>, Failure> {
    let members = &config.cluster.initial_members;
    if members.is_empty() {
        let hint = format!(
            "set --members /ip4/<address>/udp/<port>/quic-v1/p2p/{own}, and add the other members, separated by commas"
        );
        return Err(Failure::usage("the members of the new cluster are missing").hint(hint));
    }
    if !config.cluster.member_ids().contains(&own) {
        let message = format!("this node {own} is not among the members {}", members.join(", "));
        let key = config.node.key_file.display();
        let hint = format!("run `ciro-coordinator identity --key-file {key}` on a node to see its id");
        return Err(Failure::usage(message).hint(hint));
    }
    Ok(members.clone())
}

/// Checks that remaining nodes of the old cluster can not mistake the new one for theirs.
fn must_be_new(backup: &Backup, members: &[String], config: &Config, other_network: bool) -> Result<(), Failure> {
    let old = |member: &&String| {
        let id = member.rsplit_once("/p2p/").map(|(_, id)| id);
        backup.header.members.iter().any(|old| Some(old.id.as_str()) == id)
    };
    if let Some(member) = members.iter().find(old) {
        let message = format!("{member} is a member of the cluster from which the backup was taken");
        let key = config.node.key_file.display();
        return Err(Failure::new(Kind::Refused, message).hint(format!(
            "the members of a restored cluster need new keys: remove {key}, run `ciro-coordinator identity --key-file \
             {key}`, and use the new ids"
        )));
    }
    let (found, wanted) = (&backup.header.network, &config.network.name);
    if found != wanted && !other_network {
        let message = format!("the backup is from the network {found:?}, but network.name is {wanted:?}");
        return Err(Failure::new(Kind::Refused, message)
            .hint("the ids of events contain the network's name: keep the name, or use --other-network"));
    }
    Ok(())
}

/// Creates the store under a temporary name, and renames it when it is complete.
async fn create_store(
    data: &Path,
    own: NodeId,
    members: &[String],
    state: &State,
    (backup, file): (&Backup, &Path),
) -> Result<(), Failure> {
    let making = data.join(PARTIAL_STORE);
    let options = OpenOptions::new().ballast_bytes(0).incarnation(consensus::incarnation_after_restore(state));
    let store = options.open(&making, own).map_err(|error| failed("make store", &error))?;
    let segments = consensus::Segments::open(&store).map_err(|error| failed("write store", &error))?;
    let keep =
        |segment: &Segment, bytes: &[u8]| segments.keep(segment, bytes).map_err(|error| io::Error::other(error).into());
    backup.segments(file, keep).map_err(|error| not_usable(file, &error))?;
    consensus::found(&store, own, members, state).await.map_err(|error| failed("write store", &error))?;
    drop(store);
    let store = data.join(STORE);
    fs::rename(&making, &store)
        .and_then(|()| files::sync_parent(&store))
        .map_err(|error| cannot("name", &store, &error))
}

fn failed(context: &str, error: &dyn std::error::Error) -> Failure {
    Failure::because(context, error)
}

// ------------------------------------------------------------------ recover

pub async fn recover(args: RecoverArgs, remote: &Remote) -> Result<(), Failure> {
    let config = load(&args.node, &None)?;
    let dir = config.node.data_dir.join(STORE);
    if !dir.join("store.toml").is_file() || !config.node.key_file.is_file() {
        let message = format!("{} is not the data directory of a node", config.node.data_dir.display());
        return Err(
            Failure::new(Kind::Refused, message).hint("set --config or --data-dir to that of the surviving node")
        );
    }
    let identity =
        Identity::load_or_create(&config.node.key_file).map_err(|error| Failure::because("open identity", &error))?;
    let store = OpenOptions::new().ballast_bytes(0).open(&dir, identity.id()).map_err(|error| match error {
        storage::Error::Refused(why) => Failure::new(Kind::Refused, why),
        other => failed("open store", &other),
    })?;
    let survivor = consensus::survey(store, identity.id()).await.map_err(|error| match error {
        consensus::Error::Setup(why) => Failure::new(Kind::Refused, why),
        other => failed("read store", &other),
    })?;
    let found = survivor.findings().clone();
    warn(&found)?;
    if !args.yes {
        confirm(&found)?;
    }
    let (term, index) = survivor.recover().await.map_err(|error| failed("recover", &error))?;
    let told = json!({
        "node_id": found.node.to_string(), "term": term, "index": index, "kept_through": found.last,
        "removed": found.members.iter().filter(|member| member.id != found.node).map(|member| member.id.to_string())
            .collect::<Vec<_>>(),
    });
    if remote.json {
        return output::json(&told);
    }
    output::thing(&told)?;
    output::line(
        "\nNow start this node. It is a cluster of one; others join it with new keys and empty data directories.",
    )
}

/// Prints what this node knows, what it can not know, and what may be lost. Printed on standard error, because standard
/// output contains only the result.
fn warn(found: &Findings) -> Result<(), Failure> {
    let mut text = format!(
        "The store of this node {} contains\n  the log up to entry {} (term {}), written at {}\n  {} in total\n",
        found.node,
        found.last,
        found.term,
        time(found.at),
        counted(found.jobs, "job"),
    );
    let open = found.last.saturating_sub(found.committed);
    text += &format!(
        "Entries up to {} were committed. The log has {} after them, with {}. All are kept, although they may not have been \
         committed.\n\nThese members will be removed from the cluster:\n",
        found.committed,
        counted_as(open, "entry", "entries"),
        counted(found.jobs_uncommitted, "job"),
    );
    for member in found.members.iter().filter(|member| member.id != found.node) {
        text += &format!("  {} {} {}\n", member.id, member.address, if member.voter { "(voter)" } else { "(learner)" });
    }
    text += &format!(
        "\nWrites that a majority without this node acknowledged after entry {} will be lost. This node cannot tell how \
         many there are.\n\n\
         If another member still has its data directory, run this command there too before you continue here. Recover \
         the member with the higher term, or with the same term the one with the higher entry.\n\n\
         Stop the other members first, and never start them with their old data again. An old member that reaches this \
         node stops by itself. But two old members that do NOT reach this node are a majority of the old cluster: it \
         would continue beside the new one, and both would assign jobs, publish events and pay.\n",
        found.last,
    );
    std::io::stderr().write_all(text.as_bytes()).map_err(Failure::from)
}

fn confirm(found: &Findings) -> Result<(), Failure> {
    let node = found.node.to_string();
    let mut err = std::io::stderr();
    err.write_all(b"\nTo continue, type this node's id: ")?;
    err.flush()?;
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed)?;
    if typed.trim() == node {
        return Ok(());
    }
    Err(Failure::new(Kind::Refused, "the input is not the node's id; nothing was changed")
        .hint(format!("the id is {node}; to skip the question, use --yes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_restored_only_into_an_empty_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("node.key");
        must_be_empty(dir.path(), &key).unwrap();
        fs::write(&key, "key").unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        fs::create_dir(dir.path().join(PARTIAL_STORE)).unwrap();
        must_be_empty(dir.path(), &key).unwrap();
        assert!(!dir.path().join(PARTIAL_STORE).exists(), "the rest of an interrupted attempt is removed");
        fs::create_dir(dir.path().join(STORE)).unwrap();
        let refused = must_be_empty(dir.path(), &key).unwrap_err();
        assert_eq!(refused.code(), 4);
    }

    #[test]
    fn the_position_of_a_sink_is_a_word_or_a_number() {
        assert!(matches!(through("continue"), Ok(SinkPosition(None))));
        assert!(matches!(through("skip"), Ok(SinkPosition(Some(Through::All)))));
        assert!(matches!(through("17"), Ok(SinkPosition(Some(Through::Entry(17))))));
        assert!(through("all").is_err());
    }
}
