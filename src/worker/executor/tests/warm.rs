//! Commands that are kept from one job to the next.

use ciro_base::secret::Secret;
use ciro_domain::jobs::resources::Resources;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::*;
use crate::executor::{KeepWarm, WarmLimits};
use crate::files::job_logs::Stream;

const SERVE: &str = include_str!("serve.sh");
const LIMITS: WarmLimits = WarmLimits { idle: Duration::from_secs(600), may_keep_gpus: false, count: 2 };

fn keeping(script: &str, limits: WarmLimits) -> Bench {
    let mut program = Program { keeps_warm: true, ..program(script) };
    program.arguments.push("{outputs}".to_owned());
    program.client.secrets.push("KEY".to_owned());
    let Bench { executor, directory } = bench_within(Action::Command(program), 100_000);
    Bench { executor: executor.with_warm_limits(limits), directory }
}

/// A job of the client with this number.
fn job_of(client: u8, line: &str) -> Attempt {
    let mut job = Attempt { key: (JobId(rand::random()), 1), ..work(line.as_bytes()) };
    let (digest, idle) = (Digest([client; 32]), Duration::from_secs(600));
    job.extras.keep_warm = Some(KeepWarm { digest, idle, client: client.to_string() });
    job.extras.unreserved_memory_mb = 1_000;
    job
}

impl Bench {
    /// Runs the job with another input, and returns the id of its process.
    async fn process_of(&self, job: Attempt) -> i32 {
        let job = Attempt { input: "echo $$".into(), input_sha256: None, ..job };
        output(self.run(&job).await).trim().parse().unwrap()
    }

    async fn until_none_is_kept(&self) {
        let wait = async {
            while !self.executor.kept.is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the processes end");
        self.assert_clean();
    }
}

#[tokio::test]
async fn each_job_of_a_process_has_its_own_variables_result_and_log() {
    let bench = keeping(SERVE, LIMITS);
    for number in 1..=20 {
        let job = job_of(1, "echo $n $CIRO_JOB_ID; printf \"print $n\" >&2; [ $n != 7 ]");
        match bench.run(&job).await {
            ended if number == 7 => assert_eq!(failure(ended).exit_code, 1),
            ended => assert_eq!(output(ended), format!("{number} {}\n", job.key.0)),
        }
        assert_eq!(job.log.last_text(Stream::Merged), format!("print {number}"));
    }
    assert!(bench.executor.kept.end_all().await);
    bench.assert_clean();
}

#[tokio::test]
async fn another_client_or_secret_gets_another_process_and_the_oldest_gives_way() {
    let bench = keeping(SERVE, LIMITS);
    let with_secret = |value: &str| {
        let mut job = job_of(1, "");
        job.extras.secrets.insert("KEY".to_owned(), Secret::new(value));
        job
    };
    let first = bench.process_of(with_secret("a")).await;
    let of_other_client = bench.process_of(job_of(2, "")).await;
    assert_eq!(bench.process_of(with_secret("a")).await, first);
    assert!(![first, of_other_client].contains(&bench.process_of(with_secret("b")).await));
    until_dead(of_other_client).await;
    assert!(!is_dead(first));
}

#[tokio::test]
async fn a_job_that_ends_without_a_whole_answer_ends_its_process() {
    let bench = keeping(&format!("exec 7>&1\n{SERVE}"), LIMITS);
    let cases = [
        ("sleep 600", "timeout"),
        ("exit 3", "exit_code"),
        ("kill -9 $$", "signal"),
        ("head -c 100001 /dev/zero", "output_too_large"),
        ("echo junk >&7", "no_output"),
    ];
    for (line, code) in cases {
        let pid = bench.process_of(job_of(1, "")).await;
        let timeout = Duration::from_secs(if code == "timeout" { 1 } else { 30 });
        assert_eq!(failure(bench.run(&Attempt { timeout, ..job_of(1, line) }).await).code, code, "{line}");
        assert!(is_dead(pid), "{line}");
        bench.assert_clean();
    }
    let ((stop, stopped), file) = (oneshot::channel(), bench.directory.path().join("pid"));
    let job = job_of(1, &format!("echo $$ >{}; sleep 600", file.display()));
    let cancel = async {
        let pid = pid_in(&file).await;
        stop.send(Cause::Cancelled).unwrap();
        pid
    };
    let (ended, pid) = tokio::join!(bench.executor.run(&job, stopped), cancel);
    assert_eq!(failure(ended).code, "cancelled");
    assert!(is_dead(pid));
}

#[tokio::test]
async fn the_files_of_a_process_are_collected_only_after_its_exit() {
    let bench = keeping(SERVE, LIMITS);
    assert_eq!(output(bench.run(&job_of(1, "echo kept >$1/file; echo answer")).await), "answer\n");
    let archive = output(bench.run(&job_of(1, "exit 0")).await);
    assert!(archive.contains("file\0") && archive.contains("kept\n"));
    bench.assert_clean();
}

#[tokio::test]
async fn a_process_that_dies_before_it_begins_a_job_costs_that_job_nothing() {
    let bench = keeping(SERVE, LIMITS);
    let pid = bench.process_of(job_of(1, "")).await;
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    assert_ne!(bench.process_of(job_of(1, "")).await, pid);

    // This one reads the next job, and dies without a word.
    let bench = keeping(&SERVE.replace("  echo \"$mark\"\n", "  [ $n = 1 ] || exit 1\n  echo \"$mark\"\n"), LIMITS);
    for _ in 0..2 {
        assert_eq!(output(bench.run(&job_of(1, "echo $n")).await), "1\n");
    }
}

#[tokio::test]
async fn a_job_that_exceeds_a_limit_after_other_jobs_runs_once_more_in_a_new_process() {
    let bench = keeping(&format!("of_process=$CIRO_JOB_ID\n{SERVE}"), LIMITS);
    let file = bench.directory.path().join("pid");
    let of_process = output(bench.run(&job_of(1, "echo $of_process")).await).trim().parse().unwrap();
    let job = job_of(1, &format!("[ $n = 1 ] || {{ echo $$ >{}; sleep 600; }}; echo $n", file.display()));
    let fill_disk = async {
        pid_in(&file).await;
        bench.executor.kept.end_as_too_large((of_process, 0));
    };
    assert_eq!(output(tokio::join!(bench.run(&job), fill_disk).0), "1\n");
    assert!(job.log.last_text(Stream::Merged).contains("starts again"));
}

#[tokio::test]
async fn an_idle_process_that_computes_is_ended_and_its_client_has_unpaid_time() {
    let bench = keeping(SERVE, LIMITS);
    output(bench.run(&job_of(1, "setsid sh -c 'while :; do :; done' &")).await);
    bench.until_none_is_kept().await;
    assert!(bench.executor.kept.take_unpaid()["1"] >= Duration::from_millis(500));
}

#[tokio::test]
async fn an_idle_process_ends_at_the_owners_limit_and_is_the_kernels_first_choice_until_then() {
    let bench = keeping(SERVE, LIMITS);
    let score = job_of(1, "cat /proc/$$/oom_score_adj");
    let (usual, pid) = (output(bench.run(&score).await), bench.process_of(job_of(1, "")).await);
    while std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).expect("it is marked before it ends")
        != "1000\n"
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(output(bench.run(&score).await), usual);

    let bench = keeping(SERVE, WarmLimits { idle: Duration::from_millis(50), ..LIMITS });
    let pid = bench.process_of(job_of(1, "")).await;
    bench.until_none_is_kept().await;
    assert!(is_dead(pid));
}

#[tokio::test]
async fn a_job_gets_the_memory_and_the_gpu_of_an_idle_process_before_it_starts() {
    let bench = keeping(SERVE, WarmLimits { may_keep_gpus: true, count: 9, ..LIMITS });
    let reserving = |client, ram_mb, cards: &[&str], line: &str| {
        let mut job = job_of(client, line);
        job.extras.grant.resources = Some(Resources { millicpus: 0, ram_mb, gpus: cards.len() as u32 });
        job.extras.grant.cards = Some(cards.iter().map(|card| (*card).to_owned()).collect());
        job.extras.unreserved_memory_mb = 1_000 - ram_mb;
        job
    };
    let large = bench.process_of(reserving(1, 600, &[], "")).await;
    let with_gpu = bench.process_of(reserving(2, 100, &["a"], "")).await;
    let alive = format!("for pid in {large} {with_gpu}; do [ ! -e /proc/$pid/fd/0 ] || echo $pid; done");
    assert_eq!(output(bench.run(&reserving(3, 100, &["b"], &alive)).await), format!("{large}\n{with_gpu}\n"));
    assert_eq!(output(bench.run(&reserving(4, 500, &[], &alive)).await), format!("{with_gpu}\n"));
    assert_eq!(output(bench.run(&reserving(5, 100, &["a"], &alive)).await), "");
}

#[tokio::test]
async fn a_job_runs_once_unless_the_owner_allows_its_type_and_its_gpu_to_be_kept() {
    let script = "echo ${CIRO_KEEP_WARM:-once} $(cat) >$1/said";
    let mut with_gpu = job_of(1, "input");
    with_gpu.extras.grant.resources = Some(Resources { gpus: 1, ..Resources::default() });
    let cases = [(keeping(script, WarmLimits::default()), job_of(1, "input")), (keeping(script, LIMITS), with_gpu)];
    for (bench, job) in cases {
        assert!(output(bench.run(&job).await).contains("once input\n"));
    }
    let Bench { executor, directory } = bench("echo ${CIRO_KEEP_WARM:-once} $(cat)");
    let bench = Bench { executor: executor.with_warm_limits(LIMITS), directory };
    assert_eq!(output(bench.run(&job_of(1, "input")).await), "once input\n");
}

#[tokio::test]
async fn a_program_that_does_not_follow_the_protocol_fails_with_the_reason() {
    let failure = failure(keeping("cat", LIMITS).run(&job_of(1, "input")).await);
    assert_eq!((failure.code, failure.retryable), ("no_output", false));
    assert!(failure.detail.ends_with("is not the job's mark"), "{}", failure.detail);
}
