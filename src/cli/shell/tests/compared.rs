//! Lines whose runs the cluster compares.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::super::view::SECOND;
use super::{Project, State, note, run_after, run_honestly, take, without_times};

const FILES: &str =
    "mkdir d; for n in a b 'c|1' d/e; do echo \"$n\" >\"$n\"; done; ln b hard; ln -s a link; touch -d @1000.5 a";
const OPTIONS: &str = "--check --trusted --in . --out .";

fn bytes_of(worker: &TempDir) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut state = State::new();
    note(&worker.path().join("result"), Path::new(""), &mut state);
    state.into_iter().map(|(name, (bytes, _, _))| (name, bytes)).collect()
}

#[test]
fn two_honest_workers_return_the_same_bytes_and_the_local_result() {
    for line in [
        "cat a b",
        "sort a b >out; mkdir -p new/deep; cp a new/deep/a; echo more >>d/e",
        "mv a z; mv d f; chmod +x 'c|1'",
        "rm a; echo again >a; touch 'c|1'",
        "for n in 1 2 3 4 5 6; do ln -s a to$n; done; mv link moved",
        "cat \"$PWD/nowhere\" elsewhere || true",
    ] {
        let (local, remote) = (Project::new(FILES), Project::new(FILES));
        let request = remote.request(OPTIONS, line).unwrap();
        let (one, other) = (run_honestly(&request), run_after("umask 077; export TZ=JST-9", &request));
        assert_eq!(bytes_of(&one), bytes_of(&other), "{line}");
        assert_eq!(take(&request, &one).unwrap_or_else(|failure| panic!("{line}: {failure}")), local.locally(line));
        assert_eq!(without_times(remote.state()), without_times(local.state()), "{line}");
    }
}

#[test]
fn a_failed_line_returns_the_same_bytes_wherever_it_has_stopped() {
    let request = Project::new(FILES).request(OPTIONS, "echo $$ >a; exit 3").unwrap();
    assert_eq!(bytes_of(&run_honestly(&request)), bytes_of(&run_honestly(&request)));
}

#[test]
fn chosen_times_are_kept_and_new_files_are_newer_than_their_sources() {
    let project = Project::new(FILES);
    let before = project.state();
    project.remotely(OPTIONS, "cp -p a same; touch -d @0 zero; touch -d @7.25 seven; cat d/e >new").unwrap();
    let after = project.state();
    let time = |name: &str| after[&Path::new("here").join(name)].2;
    assert_eq!([time("same"), time("zero"), time("seven")], [2001 * SECOND / 2, 0, 29 * SECOND / 4]);
    assert!(time("new") >= time("d/e"));
    assert!(before.iter().all(|(name, entry)| after[name] == *entry));
}

#[test]
fn a_missing_file_and_a_strangers_limits_are_still_noticed() {
    let project = Project::new(FILES);
    let refusal = |line| project.remotely("--check", line).unwrap_err().to_string();
    assert!(refusal("sh -c 'cat $PWD/b' || true").contains("was not sent"));
    assert!(refusal("sed -i s/a/x/ a").contains("nothing was written"));
}
