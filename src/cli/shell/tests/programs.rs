//! What ordinary builds and lines of GNU parallel need: the local result, or a hint that works in one step.

use super::lines::{ALL, assert_refused, sent};
use super::{Project, run_after, take};

/// Stands for the `tar` of BusyBox without root, which applies the umask and leaves an existing directory as it is.
const LIMITED_TAR: &str = r#"umask 022
tar() {
  command tar -tf "$2" | while read -r it; do
    [ -e "$it" ] || command tar -xof "$2" --no-same-permissions --no-recursion --occurrence=1 "$it"
  done
}"#;

#[test]
fn modes_survive_a_tar_that_does_not_restore_them() {
    let project = Project::new("mkdir -p d/e; echo >d/e/f; chmod 700 d; chmod 775 d/e; chmod 664 d/e/f");
    let request = project.request("--trusted", "cp -a d copy").unwrap();
    take(&request, &run_after(LIMITED_TAR, &request)).unwrap();
    assert_eq!(project.locally("stat -c %a copy copy/e copy/e/f"), "700\n775\n664\n");
}

#[test]
fn an_ignored_file_travels_to_a_trusted_worker_while_it_is_as_a_line_has_written_it() {
    let project =
        Project::new("mkdir out; printf '*.aux\\nout\\nnew\\n' >.gitignore; echo mine | tee mine.aux >out/mine");
    project.remotely(ALL, "sh -c 'mkdir -p out new/empty; echo 1 | tee a.aux b.aux out/c >new/d'").unwrap();
    assert_eq!(sent(&project, ALL, "true"), ".gitignore a.aux b.aux new/d out/c");
    assert_eq!(project.remotely(ALL, "sh -c 'cat a.aux; ls new'").unwrap(), "1\nd\nempty\n");
    assert_eq!(sent(&project, "--in .", "true"), ".gitignore");
    assert_eq!(sent(&project, "--trusted", "true"), "");

    project.locally("cp -p b.aux old; echo 2 >b.aux; touch -r old b.aux; rm old; echo d >.ciroignore");
    assert_eq!(sent(&project, "--trusted --in . --exclude c", "true"), ".ciroignore .gitignore a.aux");
}

#[test]
fn a_line_cannot_make_an_ignored_file_travel_that_it_has_not_written() {
    let project = Project::new("printf 'key\\n*.aux\\n' >.gitignore; echo secret >key; echo 1 >old.aux");
    project.remotely(ALL, "sh -c 'ln -s key link.aux'; touch old.aux").unwrap();
    assert_refused(&project, ALL, "sh -c 'echo secret >key'", "was not sent");
    assert_refused(&project, ALL, "sh -c 'cat key'", "was not sent");
    assert_eq!(sent(&project, ALL, "true"), ".gitignore");
}

#[test]
fn the_cache_of_python_stays_as_it_is_and_fails_no_line() {
    let project =
        Project::new("mkdir -p __pycache__ pkg/__pycache__; touch __pycache__/a.pyc pkg/a.py pkg/__pycache__/a.pyc");
    let before = project.state();
    for options in ["", ALL] {
        project
            .remotely(options, "sh -c 'mkdir __pycache__; echo new | tee __pycache__/a.pyc __pycache__/b.pyc'")
            .unwrap();
        project.remotely(options, "rm -r __pycache__; for n in pkg; do rm -rf $n/__pycache__; done").unwrap();
        assert_eq!(project.state(), before);
    }
    project.remotely(ALL, "rm -r pkg").unwrap();
    assert_eq!(project.locally("ls"), "__pycache__\n");
}

#[test]
fn the_first_refusal_names_all_options_that_a_line_needs() {
    for (line, options) in [
        ("sh -c 'mkdir d; touch d/x d/y e'", "--out d --out e"),
        ("sed -i s/1/2/ a; sh -c 'touch c'", "--out a --out c"),
        ("mv a \"$(echo c)1\"", "--trusted --out c1"),
        ("sh -c 'echo 2 | tee -a a >>b'", "--out a --out b --in a --in b"),
        ("sh -c 'cat a b >c'", "--in a --out c --in b"),
        ("for n in 1 2; do cat in$n; done", "--in in1 --in in2"),
        ("sh -c 'touch 1 2 3 4 5'", "--trusted --in . --out ."),
    ] {
        let project = Project::new("echo 1 | tee a b in1 >in2");
        let hint = project.remotely("", line).unwrap_err().hint.unwrap();
        let first_line = hint.lines().next().unwrap().replace(". The line also needs", "");
        let named = &first_line[first_line.find("--").unwrap()..];
        let sorted =
            |text: &str| std::collections::BTreeSet::from_iter(format!(" {text}").split(" --").map(str::to_owned));
        assert_eq!(sorted(named), sorted(options), "{line}: {hint}");
        project.remotely(named, line).unwrap_or_else(|failure| panic!("{line}: {failure}"));
    }
}

#[test]
fn a_line_that_no_option_allows_learns_that_first() {
    let project = Project::new("echo 1 >a");
    assert_refused(&project, "", "gzip a", "as gzip -k does");
    assert_refused(&project, "", "gzip a", "needs --trusted --out a.gz\n");
    for line in ["gzip -k a", "rm a"] {
        project.remotely("--trusted --out a.gz", line).unwrap();
    }
}

#[test]
fn a_refusal_has_three_lines_and_names_a_run_unless_that_would_fail_too() {
    let project = Project::new("echo 1 | tee a >.env");
    for line in ["gzip a", "ln a b", "sed -i s/1/2/ a", "cat ../a", "sh -c 'cat a'"] {
        let refusal = project.remotely("", line).unwrap_err().to_string();
        assert!(refusal.lines().count() == 3 && refusal.contains("`ciro run`"), "{refusal}");
    }
    for line in ["cat .env", "echo >.envrc", "chmod u+s a"] {
        let refusal = project.remotely("", line).unwrap_err().to_string();
        assert!(refusal.ends_with("only a local shell can run this line"), "{refusal}");
    }
}

#[test]
fn a_line_of_parallel_gets_the_exported_functions_that_it_calls() {
    let mut project = Project::new("echo 1 >a");
    let variables = [
        ("BASH_FUNC_outer%%", "() {  [[ -e $1 ]] && inner \"$1\"\n}"),
        ("BASH_FUNC_inner%%", "() {  cat \"$1\";\n echo $MODE\n}"),
        ("BASH_FUNC_other%%", "() {  echo secret\n}"),
        ("MODE", "fast"),
        ("PARALLEL_SEQ", "1"),
    ];
    project.exported.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    assert_refused(&project, "", "outer a", "--var MODE");
    assert_eq!(project.remotely("--var MODE", "outer a").unwrap(), "1\nfast\n");
    assert!(!project.request("--var MODE", "outer other").unwrap().script.contains("secret"));
}
