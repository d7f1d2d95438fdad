//! Lines that would succeed on a worker with another effect than here.

use super::Project;
use super::lines::{ALL, assert_refused};

#[test]
fn a_line_that_writes_outside_the_directory_is_refused_before_it_runs() {
    let project = Project::new("echo 1 >a");
    let refusal = |line| project.request(ALL, line).err().map(|failure| failure.to_string());
    for line in [
        "sort a >/tmp/sorted",
        "sort a >>~/log 2>&1",
        "sort -o /srv/sorted a",
        "cp a /tmp",
        "install a /usr/local/bin/a",
        "cd /tmp && echo 1 >a",
        "mkdir -p /tmp/d && cp a /tmp/d/a",
        "python3 train.py --out=/tmp/run",
        "sort a | tee \"$HOME/$(date +%F)\"",
    ] {
        assert!(refusal(line).is_some_and(|it| it.contains("would stay on the worker")), "{line}");
    }
    for line in [
        "sort a >/tmp/sorted; wc /tmp/sorted",
        "mkdir -p /tmp/d && cp a /tmp/d/a && tar cf - /tmp/d",
        "cc -o /tmp/try a && /tmp/try",
        "sort -T /tmp a 2>/dev/null",
        "cp /etc/hostname b; grep -o /usr/lib a; sed -n /1/p a",
        "PATH=$HOME/bin:$PATH mktemp /tmp/a.XXXX",
    ] {
        assert_eq!(refusal(line), None, "{line}");
    }
}

#[test]
fn a_line_that_lists_its_directory_needs_all_of_it() {
    let project = Project::new("mkdir d; echo 1 | tee a >d/b");
    for line in ["ls | wc -l", "echo $(ls -A)", "find -name b", "grep -rl 1 | sort"] {
        assert_refused(&project, "", line, "--in .");
        assert_eq!(project.remotely("--in .", line).unwrap(), project.locally(line), "{line}");
    }
    for line in ["ls d", "cd d && ls", "mkdir -p new && cd new && ls", "find d -name b", "grep -r 1 d"] {
        assert_eq!(project.remotely("", line).unwrap(), project.locally(line), "{line}");
    }
}

#[test]
fn an_output_with_the_workers_directory_is_refused_unless_it_is_a_log() {
    let project = Project::new("echo 1 >a");
    for line in ["pwd", "realpath a", "echo \"root=$PWD\" >config"] {
        assert_refused(&project, "", line, "$(CURDIR)");
    }
    for line in ["pwd >&2", "pwd >log 2>&1", "cat a \"$PWD/a\" >b"] {
        assert_eq!(project.remotely("", line).unwrap(), "", "{line}");
    }
}

#[test]
fn a_line_must_wait_for_its_commands() {
    let project = Project::new("echo 1 >a");
    assert_refused(&project, "", "sort a >b &", "end the line with wait");
    project.remotely("", "sort a >b & wait").unwrap();
    assert_eq!(project.locally("cat b"), "1\n");
}

#[test]
fn a_mode_beyond_the_umask_needs_a_trusted_worker() {
    let project = Project::new("true");
    assert_refused(&project, "", "echo 1 >a; chmod 777 a", "add --trusted");
    project.remotely("--trusted", "echo 1 >a; chmod 777 a").unwrap();
    assert_eq!(project.locally("stat -c %a a"), "777\n");
}

#[test]
fn a_variable_that_a_script_reads_is_passed_or_refused() {
    let mut project = Project::new(
        r#"echo 'echo mode=${MODE:-slow}' >a.sh; chmod +x a.sh; echo 'print(os.environ.get("MODE"))' >a.py
        printf '# $MODE\necho $MODES\nMODE=own\necho $MODE\n' >own.sh"#,
    );
    project.exported.insert("MODE".to_owned(), "fast".to_owned());
    for line in ["sh a.sh", "./a.sh", ". ./a.sh", "python3 -u a.py"] {
        assert_refused(&project, "", line, "--var MODE");
    }
    assert_eq!(project.remotely("--var MODE", "./a.sh").unwrap(), "mode=fast\n");
    for (line, printed) in [("MODE=a ./a.sh", "mode=a\n"), ("sh own.sh", "\nown\n"), ("wc -l <a.sh", "1\n")] {
        assert_eq!(project.remotely("", line).unwrap(), printed, "{line}");
    }
}
