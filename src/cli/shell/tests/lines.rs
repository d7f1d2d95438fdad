//! Single lines with an honest worker, compared with a local shell.

use std::ffi::OsString;
use std::path::Path;

use super::super::invocation;
use super::super::make::{Flags, without_prefixes};
use super::super::view::TREE;
use super::{Project, run_honestly, take, without_times};

pub(super) const ALL: &str = "--trusted --in . --out .";

#[track_caller]
fn assert_as_here(setup: &str, options: &str, line: &str) {
    let (local, remote) = (Project::new(setup), Project::new(setup));
    let printed = remote.remotely(options, line).unwrap_or_else(|failure| panic!("{line}: {failure}"));
    assert_eq!(printed, local.locally(line), "{line}");
    assert_eq!(without_times(remote.state()), without_times(local.state()), "{line}");
}

#[track_caller]
pub(super) fn assert_refused(project: &Project, options: &str, line: &str, words: &str) {
    let before = project.state();
    let failure = project.remotely(options, line).expect_err(line).to_string();
    assert!(failure.contains(words), "{line}: {failure}");
    assert_eq!(project.state(), before, "{line}");
}

/// The names of the files that travel.
pub(super) fn sent(project: &Project, options: &str, line: &str) -> String {
    let request = project.request(options, line).unwrap();
    let files = request.snapshot.view().entries.iter().filter(|(_, sent)| sent.about.is_file());
    Vec::from_iter(files.map(|(place, _)| place.strip_prefix(TREE).unwrap().to_str().unwrap())).join(" ")
}

#[test]
fn a_file_travels_only_if_the_line_spells_it_out() {
    let project = Project::new("mkdir test inc; touch a b c1 c2 é test/t inc/i.h");
    for (line, files) in [
        ("echo \"v$(cat a)\" `wc <b`", "a b"),
        ("cat {a,b} c{1..2}", "a b c1 c2"),
        ("cat ${name:-a} ${name%b}", "a"),
        ("cat c[[:digit:]] '*'", "c1 c2"),
        ("cat ?", "a b é"),
        ("cat [^a]", "a b é"),
        ("cat c[[:punct:]1] c[3\\-2]", "c1 c2"),
        ("ls -d t*/ a*/", "test/t"),
        ("cut -d. -f1 a; sh -c 'cat b'; echo \"a b\" # c1", "a"),
        ("test -e a && . ./b", "a b"),
        ("case $1 in *) cat a;; c*|b) echo $((2*3)) $?;; esac", "a"),
        ("echo $(case x in *) cat a;; esac) b", "a b"),
        ("sh <<END\ncat a\nEND\ncat b", "a b"),
    ] {
        assert_eq!(sent(&project, "", line), files, "{line}");
    }
    assert_eq!(sent(&project, "--trusted", "cc -Iinc -I/usr/include"), "inc/i.h");
    assert_eq!(sent(&project, "--out .", "true"), "");
    assert_refused(&project, "", "cc -Iinc", "--in inc");
    assert_refused(&project, "", "for n in c; do rm -f ${n}1; done", "--in c1");
    assert_refused(&project, "--strict", "shopt -s globstar; cat **/t", "--in");
    assert_refused(&project, "", "cd test && cat ../../a", "cannot find");
}

#[test]
fn a_variable_that_is_exported_here_is_passed_or_refused() {
    let mut project = Project::new("true");
    project.exported.extend([("SEED".to_owned(), "it's 7".to_owned()), ("HOME".to_owned(), "/here".to_owned())]);
    for line in [
        "echo $SEED",
        "echo \"${SEED:-1}\" ${#SEED}",
        "echo $((SEED + 1))",
        "SEED=1 echo $SEED",
        "SEED=$SEED:1; true",
        "echo $SEED; SEED=1",
        "(SEED=1); echo $SEED",
        "false && SEED=1; echo $SEED",
        "if false; then SEED=1; else echo $SEED; fi",
        "cat <<END\n$SEED\nEND",
        "sh -c 'echo $SEED'",
        "printenv SEED",
        "y=1; sh -c \"echo \\$SEED $y\"",
        "trap 'echo $SEED' EXIT",
        "SEED=1 | cat; echo $SEED",
        "[[ -v SEED ]]",
        "test -e a && SEED=1 || echo $SEED",
        "echo 1 | read SEED && echo $SEED",
        "echo ${text:SEED}",
        "echo $[SEED + 1]",
        "[[ SEED -gt 2 ]]",
        "echo $'it\\'s' $SEED",
    ] {
        assert_refused(&project, "", line, "--var SEED");
    }
    for (line, printed) in [
        ("SEED=1; echo $SEED; printenv SEED", "1\n1\n"),
        ("for SEED in 1; do echo $SEED; done", "1\n"),
        ("echo 1 | while read SEED; do echo $SEED; done", "1\n"),
        ("SEED=1 sh -c 'echo $SEED'", "1\n"),
        (": $HOME; echo '$SEED' \\$SEED", "$SEED $SEED\n"),
    ] {
        assert_eq!(project.remotely("", line).unwrap(), printed, "{line}");
    }
    assert_eq!(project.remotely("--var SEED --var UNSET", "echo \"$SEED\" ${UNSET-none}").unwrap(), "it's 7 none\n");
}

#[test]
fn links_behave_as_here_also_if_they_lead_out_of_the_directory() {
    let setup = "mkdir d ../far; echo 1 | tee a d/f ../far/f ../near; ln -s a b; ln -s d e; ln -s none dangling
        ln -s ../far out; ln -s ../near in";
    for line in ["rm -f b; echo 2 >b", "echo 2 >>b; cat a", "echo 2 >dangling", "cat in >out/new", "echo 2 >in; cat in"]
    {
        assert_as_here(setup, "", line);
    }
    for line in [
        "sed -i s/1/2/ b in",
        "rm -rf out e",
        "mv b c; ln -s d/f g",
        "rm out/f",
        "ln -sfn a e",
        "cp -a d b new 2>&1 || true",
    ] {
        assert_as_here(setup, ALL, line);
    }
    let project = Project::new(setup);
    assert_refused(&project, ALL, "mv out other", "may lead out");
    assert_refused(&project, ALL, "ln -s \"$(pwd)/a\" c", "absolute");
    assert_refused(&project, ALL, "sh -c 'echo 2 >../up'", "outside the working directory");
}

#[test]
fn hard_links_are_read_and_replaced_but_not_written_or_made() {
    let setup = "echo 1 >a; ln a b; echo 2 >c";
    assert_as_here(setup, ALL, "cat a b; sed -i s/1/3/ a; mv c d");
    assert_as_here(setup, ALL, "cp a t; chmod 600 t; mv t a");
    let project = Project::new(setup);
    for line in ["echo 2 >>a", "echo 2 >>a; rm a", "ln c d"] {
        assert_refused(&project, "--trusted", line, "hard link");
    }
}

#[test]
fn nothing_is_replaced_or_deleted_that_the_line_has_not_seen() {
    let project = Project::new(
        "mkdir d; echo old | tee log d/a.o d/b; echo 'echo new >>log' >t.sh; printf 'log\\n*.o' >.gitignore",
    );
    assert_refused(&project, "--out log", "sh t.sh", "--in log");
    assert_refused(&project, ALL, "sh t.sh", "!/log");
    for line in ["rm -r d", "rm -rf d && mkdir d", "mv d e && mkdir d"] {
        assert_refused(&project, ALL, line, "!*.o");
    }
    assert_refused(&project, "--trusted --exclude a.o", "cp -r d e && : >d/a.o", "was not sent");
    assert_refused(&project, "", "echo cp d/b ~/b; : >d/b", "would stay on the worker");
    assert_refused(&project, "--trusted --drop-others", "mv d/b \"$(echo c)1\"", "not named");
    assert_refused(&project, "--exclude log", "echo new >>log", ".ciroignore");
    project.locally("chmod 600 log");
    project.remotely("--exclude log", "echo new >log").unwrap();
    assert_eq!(project.locally("cat log; stat -c %a log"), "new\n600\n");
}

#[test]
fn a_file_is_deleted_only_if_a_copy_comes_back_or_the_line_removes_it_by_name() {
    let setup = "mkdir d; echo 1 >a; echo 2 | tee d/b same >d/c; touch -d @5 same; ln -s \"$PWD/a\" d/absolute";
    for line in ["mv d/b c", "mv d/b same", "for n in b c; do rm -f d/$n; done", "rm -r d"] {
        let project = Project::new(setup);
        project.remotely(ALL, line).unwrap_or_else(|failure| panic!("{line}: {failure}"));
        assert!(!project.here.join("d/b").exists(), "{line}");
    }
    let project = Project::new(setup);
    for line in [
        "HOME=$(dirname \"$PWD\")/..; mv a ~/ && ls ~/",
        "cp a \"$(dirname \"$PWD\")/../$(date +%F)\" && rm a",
        "HOME=$(dirname \"$PWD\")/..; mv d/b ~/ && ls ~/ && rm -r d",
        "cat a && rm a",
        "find d -name b -delete",
        "tar cf d.tar d && rm -r d",
    ] {
        assert_refused(&project, ALL, line, "no copy of it has come back");
    }
}

#[test]
fn a_file_is_not_emptied_if_its_backup_may_stay_in_the_workers_home() {
    let project = Project::new("echo 1 >log");
    for backup in ["~/log.1", "~/log.$$", "\"$HOME\"/log.$(date +%F)", "${BACKUPS:-$HOME}/log"] {
        assert_refused(&project, ALL, &format!("cp log {backup} && : >log"), "would stay on the worker");
    }
}

#[test]
fn a_file_that_others_have_open_is_written_in_place() {
    let project = Project::new("echo 1 | tee log grown >out");
    project.locally("touch -d @5 .");
    let inodes = project.locally("stat -c %i log grown out");
    project.remotely("--trusted", "echo 2 >>log; echo 2 | tee -a grown >out").unwrap();
    assert_eq!(project.locally("stat -c %i log grown out; cat log grown out"), format!("{inodes}1\n2\n1\n2\n2\n"));
    assert_eq!(project.locally("stat -c %Y ."), "5\n");
    project.remotely("--trusted", "mv log log.0 && : >log").unwrap();
    project.remotely("--trusted", "mv log.0 log.1").and_then(|_| project.remotely("--trusted", "rm log")).unwrap();
    assert_eq!(project.locally("stat -c %i log.1 grown out; ls -A"), format!("{inodes}grown\nlog.1\nout\n"));
}

#[test]
fn what_would_fail_or_differ_here_is_refused() {
    let project = Project::new("mkdir d; mkdir -m 1755 sticky; echo old | tee log >x.out; echo 'chmod 0 log' >e.sh");
    assert_refused(&project, "--exclude x.out", "set -C; echo new >x.out", "was not sent");
    assert_refused(&project, "--trusted", "chmod g+s d", "setgid");
    assert_refused(&project, "--trusted", "chmod -t sticky", "sticky bit");
    project.locally("chmod u+s e.sh");
    assert_refused(&project, "--trusted", "chmod u-s e.sh", "setuid");
    assert_refused(&project, "--trusted", "sed -i s/0/1/ e.sh", "setuid");
    assert_as_here("touch a; chmod 4755 a", ALL, "chmod o-rx a");
    assert_refused(&project, "--trusted --exclude sticky", "mv d sticky", "was not sent");
    assert_refused(&project, "", "sh e.sh >>log", "another way than by appending");
    project.locally("touch d/x");
    assert_refused(&project, "--exclude d", "sh -c 'cat d/x'", "!/d at the end");
    let requests = ["mkdir lock", "mkdir lock", "mkdir -p lock"].map(|line| project.request("", line).unwrap());
    assert_eq!(requests.each_ref().map(|request| take(request, &run_honestly(request)).is_ok()), [true, false, true]);
}

#[test]
fn a_missing_file_is_named_and_a_private_one_is_not_suggested() {
    let project = Project::new(
        "mkdir sub; touch '[1] a b c d e f (g)' 'a b' .env directory cat sub/in ../up; echo in >.gitignore",
    );
    for (line, words) in [
        ("sh -c 'cat \"a b\"'; true", "--in 'a b'"),
        ("sh -c 'wc <\"a b\"' 2>log; true", "--in 'a b'"),
        ("sh -c 'cat \"a b\"' 2>&1 | cat", "--in 'a b'"),
        ("sh -c 'cat \"[1] a b c d e f (g)\"' 2>&1 | tee log >/dev/null", "(g)'"),
        ("cd sub; sh -c 'cat \"$PWD/in\"'", "sub/in"),
        ("sh -c 'cat ../up'", "a directory above"),
        ("sh -c 'cat .env'", "it is private"),
    ] {
        assert_refused(&project, "", line, words);
    }
    project.remotely("", "sh -c 'cat nowhere'; true").unwrap();
}

#[test]
fn times_come_back_and_outputs_are_older_than_an_edit_that_they_have_missed() {
    let project = Project::new("echo 1 >in; touch -d '2001-01-01 00:00:00.5' in");
    project.remotely("", "cp -p in copy; touch -d @5 old; echo >first; sleep 0.02; echo >second").unwrap();
    project
        .locally("[ \"$(stat -c %y in)\" = \"$(stat -c %y copy)\" ]; [ $(stat -c %Y old) = 5 ]; [ second -nt first ]");
    for (options, line) in [("", "cp in out"), ("--in in --out other", "sh -c 'mkdir other; cp in other'")] {
        let request = project.request(options, line).unwrap();
        let worker = run_honestly(&request);
        project.locally("sleep 0.02; echo 2 >>in");
        take(&request, &worker).unwrap();
    }
    project.locally("[ in -nt out ]; [ in -nt other ]");
}

#[test]
fn a_worker_whose_clock_is_behind_waits_for_the_newest_file() {
    let project = Project::new("touch in");
    let mut request = project.request("", "touch out; [ in -nt out ] || echo right").unwrap();
    request.script = request.script.replace("  start || exit", "touch -d '1 second' .newest tree/in; start || exit");
    let worker = run_honestly(&request);
    assert_eq!(std::fs::read(worker.path().join(Path::new("result/stdout"))).unwrap(), b"right\n");
}

#[test]
fn the_flags_and_arguments_of_a_shell_are_told_from_options() {
    for (given, shell, arguments) in [
        ("-ec LINE", "sh -ec", ""),
        ("--in a -e +u -c -x -- LINE _ -a", "sh -e +u -c -x", "_ -a"),
        ("-t cheat -eu -o pipefail -c LINE", "bash -eu -o pipefail -c", ""),
        ("--strict -c --norc LINE", "bash --norc -euo pipefail -c", ""),
    ] {
        let (_, line) = invocation::parse(given.split(' ').map(OsString::from).collect(), "").unwrap().unwrap();
        assert_eq!([line.shell.join(" "), line.text, line.arguments.join(" ")], [shell, "LINE", arguments]);
    }
}

#[test]
fn a_recipe_loses_its_prefixes_and_a_recursive_make_its_local_flags() {
    assert_eq!(without_prefixes("a \\\n -b\n\t@-c\n+d"), "a \\\n -b\nc\nd");
    let flags = Flags::for_worker(r"kn -j50 --jobserver-auth=3,4 -- CFLAGS=-O0\ -j SHELL=ciro-sh");
    assert_eq!((flags.text.as_str(), flags.variables), (r"kn -- CFLAGS=-O0\ -j", vec!["CFLAGS".to_owned()]));
}
