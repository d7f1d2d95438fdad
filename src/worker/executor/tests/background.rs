//! Commands whose output goes through processes that outlive them.

use futures::future::join_all;

use super::*;

/// Runs a script of bash. With `$1` in it, that is the output file.
pub(super) async fn bash(script: &str) -> AttemptResult {
    let mut program = Program { path: PathBuf::from("/bin/bash"), ..program(script) };
    program.arguments.extend(script.contains("$1").then(|| "{output}".to_owned()));
    let bench = bench_within(Action::Command(program), 8 << 20);
    let ended = bench.run(&Attempt { timeout: Duration::from_secs(120), ..work(b"") }).await;
    bench.assert_clean();
    ended
}

fn numbers(last: u32) -> String {
    (1..=last).map(|number| format!("{number}\n")).collect()
}

/// Each script loses a race in some runs if filters are killed. `CIRO_TEST_RUNS` replaces the number of runs.
#[tokio::test]
async fn filters_finish_the_output_and_the_message() {
    let runs = std::env::var("CIRO_TEST_RUNS").map_or(5, |runs| runs.parse().unwrap());
    for run in 0..runs {
        assert!(output(bash("exec > >(tee job.log); seq 20000").await) == numbers(20_000), "run {run}");
        let packed = "seq 200000 | tee >(gzip | gunzip >\"$1\") >/dev/null";
        assert!(output(bash(packed).await) == numbers(200_000), "run {run}");
        let stamped = "exec 2> >(while read -r l; do echo \"$(date +%T) $l\"; done >&2); echo expired >&2; exit 3";
        let failed = failure(bash(stamped).await);
        assert!(failed.exit_code == 3 && failed.detail.ends_with(" expired"), "run {run}: {failed:?}");
    }
}

#[tokio::test]
async fn late_writers_are_waited_for() {
    let scripts = [
        "exec > >(sleep 1; cat); seq 3",
        "seq 2; (sleep 1; echo 3) &",
        // Longer than the wait without progress.
        "for n in 1 2 3; do sleep 2.2; echo $n; done &",
        "exec > >(end=$((SECONDS + 7)); while ((SECONDS < end)); do :; done; cat); seq 3",
        // These have none of the job's pipes.
        "exec >/dev/null 2>&1; seq 3 > >(sleep 1; cat >\"$1\")",
        "exec >\"$1\" 2>&1; seq 2; (sleep 1; echo 3) &",
    ];
    for (script, ended) in scripts.iter().zip(join_all(scripts.map(bash)).await) {
        assert_eq!(ended, AttemptResult::Output { bytes: numbers(3).into(), exit_code: 0 }, "{script}");
    }
}

#[tokio::test]
async fn an_idle_helper_does_not_fail_the_job() {
    let scripts = [
        "sleep 600 >/dev/null & seq 3",
        "setsid sleep 600 & seq 3",
        "while sleep 1; do echo alive >&2; done & seq 3",
        "sleep 600 | cat & seq 3",
        "sleep 600 & seq 3 >\"$1\"",
        // The helper keeps the filter's input open, and the filter has all of the output.
        "exec > >(sort); sleep 600 & seq 3",
    ];
    for (script, ended) in scripts.iter().zip(join_all(scripts.map(bash)).await) {
        assert_eq!(ended, AttemptResult::Output { bytes: numbers(3).into(), exit_code: 0 }, "{script}");
    }
}

#[tokio::test]
async fn an_output_that_may_be_cut_is_a_failure() {
    let cases = [
        ("echo 1; (while :; do :; done; echo 2) &", "was still working"),
        ("(sleep 3; echo 1; sleep 600; echo 2) &", "wrote to the output"),
        ("exec > >(sleep 600; cat); seq 3", "kept the output open"),
        ("(echo 1; sleep 600; echo 2) >\"$1\" 2>&1 &", "kept the output open"),
    ];
    for ((script, why), ended) in cases.iter().zip(join_all(cases.map(|(script, _)| bash(script))).await) {
        let failed = failure(ended);
        assert!(failed.code == "output_held" && failed.detail.contains(why), "{script}: {failed:?}");
    }
}

#[tokio::test]
async fn standard_output_beside_an_output_file_is_not_the_result() {
    let with_file = |script: &str| {
        let mut program = program(script);
        program.arguments.push("{output}".to_owned());
        bench_with(Action::Command(program))
    };
    assert_eq!(output(with_file("seq 100000; echo 42 >\"$1\"").run(&work(b"")).await), "42\n");
    assert_eq!(failure(with_file("echo no such model; exit 1").run(&work(b"")).await).detail, "no such model");
    assert_eq!(failure(with_file("echo loading; echo no card >&2; exit 1").run(&work(b"")).await).detail, "no card");
}
