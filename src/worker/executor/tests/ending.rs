//! All processes of an attempt end with it, each after its grace.

use super::background::bash;
use super::*;

/// Runs the script that `script` makes of a directory, and cancels it once it has written a process id to `pid` there.
async fn cancelled(stop_grace: Duration, script: impl Fn(&str) -> String) -> (TempDir, i32) {
    let outside = tempfile::tempdir().unwrap();
    let bench =
        bench_with(Action::Command(Program { stop_grace, ..program(&script(outside.path().to_str().unwrap())) }));
    let (work, (stop, stopped)) = (work(b""), oneshot::channel());
    let (ended, pid) = tokio::join!(bench.executor.run(&work, stopped), async {
        let pid = pid_in(&outside.path().join("pid")).await;
        stop.send(Cause::Cancelled).unwrap();
        pid
    });
    assert_eq!(failure(ended).code, "cancelled");
    (outside, pid)
}

/// Ways to start a program, with the command in `$inner`.
const WRAPPERS: [&str; 5] = [
    "sh -c \"$inner\"; echo end",
    "timeout 600 sh -c \"$inner\"; echo end",
    "setsid -w sh -c \"$inner\"; echo end",
    "env -i setsid -w sh -c \"$inner\"; echo end",
    "(setsid sh -c \"$inner\" &); sleep 600",
];

#[tokio::test]
async fn a_program_below_a_wrapper_saves_its_work_within_the_grace_of_its_job_type() {
    let saves = async |wrapper| {
        // It needs longer than the default grace, and prints meanwhile.
        let save = |dir: &str| format!("trap \"\" TERM; sleep 2.5; echo saving && echo saved >{dir}/state; exit");
        let inner =
            |dir: &str| format!("save() {{ {}; }}; trap save TERM; sleep 600 & echo $$ >{dir}/pid; wait", save(dir));
        let (outside, pid) =
            cancelled(Duration::from_secs(20), |dir| format!("inner='{}'; {wrapper}", inner(dir))).await;
        assert_eq!(std::fs::read_to_string(outside.path().join("state")).ok().as_deref(), Some("saved\n"), "{wrapper}");
        assert!(is_dead(pid), "{wrapper}");
    };
    futures::future::join_all(WRAPPERS.map(saves)).await;
}

#[tokio::test]
async fn a_program_that_ignores_sigterm_is_killed_wherever_it_went() {
    for wrapper in WRAPPERS {
        let script = |dir: &str| format!("inner='trap \"\" TERM; echo $$ >{dir}/pid; exec sleep 600'; {wrapper}");
        let (_outside, pid) = cancelled(Duration::from_millis(50), script).await;
        assert!(is_dead(pid), "{wrapper}");
    }
}

/// The daemon forks and calls `exec` while the worker looks for it.
#[tokio::test]
async fn a_daemon_that_starts_as_the_command_exits_ends_with_it() {
    for run in 0..30 {
        let pid = output(bash("(setsid sleep 600 >/dev/null 2>&1 & echo $!)").await);
        assert!(is_dead(pid.trim().parse().unwrap()), "run {run}");
    }
}

#[tokio::test]
async fn the_processes_of_another_worker_with_the_same_attempt_are_left_alone() {
    let outside = tempfile::tempdir().unwrap();
    let dir = outside.path().display();
    let waits = bench(&format!("until [ -e {dir}/pid ]; do sleep 0.01; done"));
    let other = bench(&format!("(setsid sh -c 'echo $$ >{dir}/pid; exec sleep 600' &); sleep 600"));
    let (work, (stop, stopped)) = (work(b""), oneshot::channel());
    let first = async {
        output(waits.run(&work).await);
        let pid = pid_in(&outside.path().join("pid")).await;
        let was_dead = is_dead(pid);
        stop.send(Cause::Cancelled).unwrap();
        was_dead
    };
    assert!(!tokio::join!(first, other.executor.run(&work, stopped)).0);
}

#[tokio::test]
async fn a_restarted_worker_kills_processes_that_left_their_group() {
    let directory = tempfile::tempdir().unwrap();
    let place = Workspace::open(directory.path()).unwrap().0.enter((JobId([7; 16]), 3)).await.unwrap();
    let mut daemon = tokio::process::Command::new("sleep");
    let mut daemon =
        daemon.arg("600").env("CIRO_PROGRESS_FILE", place.scratch("progress")).kill_on_drop(true).spawn().unwrap();
    Workspace::open(directory.path()).unwrap();
    until_dead(i32::try_from(daemon.id().unwrap()).unwrap()).await;
    assert!(!daemon.wait().await.unwrap().success());
}
