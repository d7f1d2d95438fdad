//! Clients' images on a real podman: results, confinement, limits, pulls, and the end of every container.

mod foreign;
mod hosts;
mod warm;

use std::fs;
use std::time::Duration;

use ciro_base::clock;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::podman::{Podman, has_cgroups_v1, is_docker};
use crate::harness::programs::{clean, coordinator, run};
use crate::{files, gpus, secs, until};

const SMALL: [&str; 4] = ["--cpus", "0.4", "--memory", "128m"];

/// The engine's own `run`.
const BARE_RUN: [&str; 6] =
    ["run", "--rm", "--network=none", "--ulimit=nofile=1024", "--ulimit=nproc=4096", "--cgroup-parent=ciro-test"];

/// Declares CDI devices of these names while the file exists. Each is `/dev/NAME` in a container.
fn cdi_devices(names: &[String]) -> tempfile::NamedTempFile {
    let node = |name| json!({"path": format!("/dev/{name}"), "type": "c", "major": 1, "minor": 3});
    let devices: Value =
        names.iter().map(|name| json!({"name": name, "containerEdits": {"deviceNodes": [node(name)]}})).collect();
    fs::create_dir_all("/var/run/cdi").unwrap();
    let spec = tempfile::Builder::new().suffix(".json").tempfile_in("/var/run/cdi").unwrap();
    let edits = json!({"deviceNodes": [node(&"nvidiactl".to_owned())]});
    let all = json!({"cdiVersion": "0.3.0", "kind": "nvidia.com/gpu", "devices": devices, "containerEdits": edits});
    fs::write(&spec, all.to_string()).unwrap();
    spec
}

/// One node, and a worker with this engine.
async fn cluster_with(podman: &Podman, engine: &[String], keys: &str) -> Cluster {
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(&podman.worker(engine, keys));
    cluster.until_worker_logged(0, "the container engine is ready").await;
    cluster
}

fn submit(cluster: &Cluster, image: &str, options: &[&str], script: &str) -> String {
    let head = ["job", "submit", "--max-attempts", "1", "--image", image];
    cluster.cli(0, &[&head[..], &SMALL, options, &["--", "sh", "-c", script]].concat()).trim().to_owned()
}

fn output(cluster: &Cluster, image: &str, rest: &[&str]) -> String {
    cluster.cli(
        0,
        &[&["job", "run", "--max-attempts", "1", "--wait-timeout", "120", "--image", image][..], &SMALL, rest].concat(),
    )
}

async fn error(cluster: &Cluster, id: &str) -> (String, String) {
    let job = cluster.client.ended(0, id, secs(120)).await;
    let text = |field: &str| job["error"][field].as_str().unwrap_or_else(|| panic!("{job}")).to_owned();
    (text("code"), text("detail"))
}

async fn reputation(cluster: &Cluster) -> Value {
    cluster.client.get(0, "/workers").await.unwrap().body["workers"][0]["reputation"].take()
}

fn runs_on_local_data(cluster: &Cluster, podman: &Podman, image: &str) {
    let (data, results) = (podman.path("data"), podman.path("results"));
    fs::create_dir_all(data.join("sub")).unwrap();
    fs::write(data.join("sub/a.txt"), "abc\n").unwrap();
    let (attach, script) =
        (format!("data={}", data.display()), "touch data/sub/new && tr a-z A-Z <data/sub/a.txt >outputs/$NAME");
    let options = ["--attach", &attach, "--env", "NAME=upper", "--output-dir", results.to_str().unwrap()];
    output(cluster, image, &[&options[..], &["--", "sh", "-c", script]].concat());
    assert_eq!(fs::read_to_string(results.join("upper")).unwrap(), "ABC\n");

    let (large, copy) = (files::random(20 << 20), podman.path("copy"));
    output(cluster, image, &[&cluster.file("large", &large), "--output", copy.to_str().unwrap(), "--", "cat"]);
    assert!(fs::read(copy).unwrap() == large, "standard input and output arrive whole");
}

fn is_confined(cluster: &Cluster, image: &str) {
    let script = "id -u; grep -E '^(CapBnd|NoNewPrivs)' /proc/self/status | cut -f 2; ls /sys/class/net; ls -A; \
                  touch /app/x 2>&1; grep ' /cache ' /proc/mounts | cut -d ' ' -f 3; echo $NVIDIA_VISIBLE_DEVICES";
    let said = output(cluster, image, &["--env", "NVIDIA_VISIBLE_DEVICES=all", "--", "sh", "-c", script]);
    assert_eq!(said, "65534\n0000000000000000\n1\nlo\ntouch: /app/x: Read-only file system\ntmpfs\nvoid\n");
    let said =
        output(cluster, image, &["--env", "LD_PRELOAD=--privileged", "--", "echo", "--privileged", "-v", "/:/host"]);
    assert_eq!(said, "--privileged -v /:/host\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn an_image_runs_on_local_data_and_is_confined() {
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &["WORKDIR /app", "CMD pwd", "VOLUME /cache"]);
    let cluster = cluster_with(&podman, &podman.engine, "").await;
    runs_on_local_data(&cluster, &podman, &image);
    is_confined(&cluster, &image);
    assert_eq!([output(&cluster, &image, &[]), output(&cluster, &image, &["--", "pwd"])], ["/app\n", "/work\n"]);

    let id = submit(
        &cluster,
        &image,
        &[],
        "echo 40% of it >>$CIRO_PROGRESS_FILE; trap 'echo saved >&2; exit' TERM; sleep 99 & wait",
    );
    until(secs(60), "the progress is shown", async || {
        cluster.client.get(0, &format!("/jobs/{id}/status")).await?.body.to_string().contains("of it").then_some(())
    })
    .await;
    cluster.client.cancel(0, &id).await;
    until(secs(60), "it has saved its work", async || {
        cluster.cli(0, &["job", "logs", &id]).contains("saved").then_some(())
    })
    .await;

    let missing = cluster.cli(0, &["job", "submit", "--max-attempts", "1", "--image", &image, "--", "no-such-program"]);
    let (code, detail) = error(&cluster, missing.trim()).await;
    assert!(code == "container_start" && detail.contains("no-such-program"), "{code}: {detail}");
    assert_eq!(error(&cluster, &submit(&cluster, &image, &[], "exit 125")).await.0, "exit_code");

    run(&mut cluster.local(0, &["worker", "admission", "closed"]));
    let mut with_secret = clean(coordinator());
    with_secret.env("TOKEN", " a #b='c' ").args(["--node", &cluster.api(0), "job", "run", "--image", &image]);
    assert_eq!(run(with_secret.args(["--secret", "TOKEN", "--", "sh", "-c", "echo \"$TOKEN\""])), " a #b='c' \n");
    assert_eq!(podman.containers(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn dockers_client_runs_images_in_the_same_way() {
    let mut podman = Podman::start().await;
    let (image, docker) = (podman.push("tools:1", "1", &["VOLUME /cache"]), podman.docker().await);
    let cluster = cluster_with(&podman, &docker, "").await;
    runs_on_local_data(&cluster, &podman, &image);
    is_confined(&cluster, &image);
    assert_eq!(error(&cluster, &submit(&cluster, &image, &["--timeout", "1"], "sleep 99")).await.0, "timeout");
    assert_eq!(podman.containers(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn a_container_without_bounds_is_stopped_with_the_cause_and_harms_no_other() {
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &[]);
    let cluster = cluster_with(&podman, &podman.engine, "max_disk_mb = 32\nmax_processes = 32").await;
    let beside = submit(&cluster, &image, &[], "echo kept >file; until [ -e go ]; do sleep 0.2; done; cat file");
    cluster.client.in_state(0, &beside, "running", secs(60)).await;
    let cases = [
        ("x=x; while :; do x=$x$x; done", "out_of_memory", "its 128 MiB"),
        ("(x=x; while :; do x=$x$x; done); exit 1", "out_of_memory", "its 128 MiB"),
        ("cat /dev/zero >/tmp/file", "disk_limit", "its 32 MiB"),
        ("while head -c 30000000 /dev/zero >/tmp/$((n += 1)); do :; done; exit 137", "out_of_memory", "its 128 MiB"),
        ("while :; do sleep 99 & done", "too_many_processes", "32 processes"),
        ("(f() { f | f & }; f) 2>/dev/null; exec sleep 99", "too_many_processes", "32 processes"),
        ("cat /dev/zero >file", "disk_limit", "its 32 MiB"),
        ("while :; do head -c 1000000 /dev/zero >$((n += 1)); done", "disk_limit", "its 32 MiB"),
        (
            "exec 3>a 4>b; rm a b; head -c 20000000 /dev/zero | tee /dev/fd/4 >&3; exec sleep 99",
            "disk_limit",
            "its 32 MiB",
        ),
        (
            &format!("wget -O- http://{}/v2/", podman.registry.replace("127.0.0.1", "registry.invalid")),
            "exit_code",
            "no network",
        ),
        (&format!("wget -O- http://{}/v2/", podman.registry), "exit_code", "Connection refused"),
    ];
    let ids = cases.map(|(script, ..)| submit(&cluster, &image, &[], script));
    for (id, (script, code, words)) in ids.iter().zip(cases) {
        let found = error(&cluster, id).await;
        assert!(found.0 == code && found.1.contains(words), "{script}: {found:?}");
    }
    assert_eq!(reputation(&cluster).await, 500);
    fs::write(cluster.workers[0].dir.join(format!("data/work/{beside}-1/work/go")), "").unwrap();
    cluster.cli(0, &["job", "wait", &beside]);
    assert_eq!((cluster.cli(0, &["job", "result", &beside]).as_str(), podman.containers()), ("kept\n", 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn pulls_fail_with_their_reason_follow_latest_and_stay_within_the_bound() {
    let podman = Podman::start().await;
    let size_mb = (fs::metadata("/bin/busybox").unwrap().len() >> 20) + 1;
    let cluster =
        cluster_with(&podman, &podman.engine, &format!("tag_check_secs = 0\nimage_cache_mb = {}", 2 * size_mb + 1))
            .await;
    let (code, detail) = error(&cluster, &submit(&cluster, &format!("{}/none:1", podman.registry), &[], "")).await;
    assert!(code == "image_unavailable" && detail.contains("manifest unknown"), "{code}: {detail}");
    assert_eq!(reputation(&cluster).await, 500);
    let refused = submit(&cluster, "registry.invalid/other", &[], "");
    assert!(cluster.cli(0, &["job", "explain", &refused]).contains("image: needs registry.invalid/other:latest"));

    let operators = podman.push("operators:1", "0", &[]);
    podman.ask(&["pull", &operators]);
    output(&cluster, &operators, &["--", "true"]);
    for (name, version) in [("a", "1"), ("a", "2"), ("b:1", "3"), ("c:1", "4")] {
        assert_eq!(output(&cluster, &podman.push(name, version, &[]), &["--", "cat", "/version"]).trim(), version);
    }
    let listed = podman.ask(&["images", "--format={{.Repository}}"]).replace(&podman.registry, "");
    let mut names: Vec<&str> = listed.lines().collect();
    names.sort_unstable();
    assert_eq!(names, ["/b", "/c", "/operators", "localhost/ciro-trial"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn no_container_outlives_a_cancel_a_timeout_or_its_worker() {
    let rounds: usize = std::env::var("CIRO_TEST_CONTAINERS").map_or(20, |count| count.parse().unwrap()) / 4;
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &[]);
    let mut cluster = Cluster::start(1, 0).await;
    let config = podman.worker(&podman.engine, "").replace("[worker]", "[worker]\nshutdown_grace_secs = 0");
    for round in 0..rounds {
        // Lost jobs cost reputation, so each round has a worker of its own.
        let worker = cluster.add_worker_with(&config);
        cluster.until_worker_logged(worker, "the container engine is ready").await;
        let options = ["--timeout", if round % 5 == 1 { "1" } else { "600" }];
        let ids = [0; 4].map(|_| submit(&cluster, &image, &options, "exec sleep 600"));
        // With each round, the end comes at another step of the containers' start.
        let started = 1 + round / 5 % 4;
        until(secs(60), "containers exist", async || (round % 5 == 1 || podman.containers() >= started).then_some(()))
            .await;
        match round % 5 {
            0 => drop(cluster.cli(0, &[&["job", "cancel"][..], &ids.each_ref().map(String::as_str)].concat())),
            1 => drop(futures::future::join_all(ids.iter().map(|id| cluster.client.ended(0, id, secs(120)))).await),
            2 => cluster.workers[worker].process.as_mut().unwrap().signal(Signal::SIGTERM),
            3 => cluster.workers[worker].process.as_mut().unwrap().signal(Signal::SIGKILL),
            _ => {
                until(secs(60), "all run", async || {
                    (podman.ask(&["ps", "--quiet"]).lines().count() == 4).then_some(())
                })
                .await;
                cluster.kill_worker(worker);
                assert_eq!(podman.containers(), 4, "the guard was killed too, as systemd does");
                cluster.launch_worker(worker);
            }
        }
        for id in &ids {
            cluster.client.delete(0, &format!("/jobs/{id}")).await;
        }
        until(secs(60), &format!("round {round} leaves no container"), async || {
            (podman.containers() == 0).then_some(())
        })
        .await;
        let mut process = cluster.workers[worker].process.take().unwrap();
        if process.exited().is_none() && round % 5 != 2 {
            process.signal(Signal::SIGTERM);
        }
        process.wait(secs(60)).await;
        until(secs(60), "none has appeared later", async || (podman.containers() == 0).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn a_container_has_only_its_own_cards() {
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &[]);
    let cards = [0; 2].map(|_| format!("GPU-{:032x}", rand::random::<u128>()));
    let _devices = cdi_devices(&cards);
    let mut cluster = Cluster::start(1, 0).await;
    gpus::add_worker(&mut cluster, &gpus::listing(&cards), &podman.worker(&podman.engine, ""));

    let holder = submit(&cluster, &image, &["--gpus", "1"], "exec sleep 600");
    cluster.client.in_state(0, &holder, "running", secs(60)).await;
    let seen = |count| output(&cluster, &image, &["--gpus", count, "--", "sh", "-c", "echo /dev/GPU*"]);
    assert_eq!([seen("0"), seen("1")], ["/dev/GPU*\n".to_owned(), format!("/dev/{}\n", cards[1])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn a_worker_whose_engine_ignores_limits_takes_no_images() {
    if !has_cgroups_v1() {
        return eprintln!("with cgroups v2 a rootless podman may enforce limits");
    }
    let (podman, home) = (Podman::start().await, tempfile::tempdir().unwrap());
    std::os::unix::fs::chown(&home, Some(65_534), None).unwrap();
    let at = home.path().display();
    let engine = format!(
        "setpriv --reuid=65534 --regid=65534 --clear-groups env -u CONTAINERS_STORAGE_CONF -u CONTAINERS_CONF -C / HOME={at} XDG_RUNTIME_DIR={at} podman"
    );
    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(&podman.worker(&engine.split(' ').map(str::to_owned).collect::<Vec<_>>(), ""));
    let id = submit(&cluster, &format!("{}/tools:1", podman.registry), &[], "");
    until(secs(60), "explain names the cause", async || {
        cluster.cli(0, &["job", "explain", &id]).contains("cannot limit memory, CPUs, processes").then_some(())
    })
    .await;
    // A rootless podman leaves a process that keeps its namespace.
    let pause = fs::read_to_string(home.path().join("libpod/tmp/pause.pid")).unwrap();
    cluster.kill_worker(0);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pause.trim().parse().unwrap()), Signal::SIGKILL).ok();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark: cargo t --test cluster images::measure -- --ignored --nocapture"]
async fn measure_the_start_of_a_present_image() {
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &[]);
    let cluster = cluster_with(&podman, &podman.engine, "").await;
    output(&cluster, &image, &["--", "true"]);
    // The program prints the time at which it starts, in seconds and microseconds.
    let script = "adjtimex | awk '/tv_u?sec/ { print $2 }'";
    let since = |begun: u64, printed: String| {
        let [secs, micros] = printed.lines().map(|line| line.parse::<u64>().unwrap()).collect::<Vec<_>>()[..] else {
            panic!()
        };
        Duration::from_millis(secs * 1_000 + micros / 1_000 - begun)
    };

    let (mut ours, mut engines) = (vec![], vec![]);
    for turn in 0..21 {
        let body = json!({"type": "container", "payload": "", "image": image, "args": ["sh", "-c", script]});
        let begun = clock::now().0;
        let id = cluster.client.accepted(0, &turn.to_string(), &body).await.body["id"].as_str().unwrap().to_owned();
        cluster.client.get_within(0, &format!("/jobs/{id}?wait=terminal&timeout_secs=60"), secs(70)).await;
        ours.push(since(begun, cluster.cli(0, &["job", "result", &id])));
        engines.push(since(clock::now().0, podman.ask(&[&BARE_RUN[..], &[&image, "sh", "-c", script]].concat())));
    }
    ours.sort();
    engines.sort();
    println!("median until the program runs: {:?} from the submission, {:?} with podman run", ours[10], engines[10]);
}
