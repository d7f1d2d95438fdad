//! Hosts, engines and registries that do not do what they seem to.

use nix::unistd::Pid;

use super::*;
use crate::harness::http_proxy::HttpProxy;
use crate::harness::process::descendants;

async fn until_printed(cluster: &Cluster, command: &[&str], words: &str) {
    until(secs(120), words, async || {
        let done = cluster.local(0, command).output().unwrap();
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).contains(words).then_some(())
    })
    .await;
}

async fn attempts_and_failures(cluster: &Cluster, id: &str) -> [Value; 2] {
    let mut job = cluster.client.get(0, &format!("/jobs/{id}")).await.unwrap().body;
    ["attempt", "failures"].map(|field| job[field].take())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn a_gpu_that_the_engine_cannot_resolve_is_not_offered_and_costs_no_attempt() {
    let podman = Podman::start().await;
    let image = podman.push("tools:1", "1", &[]);
    let mut cluster = Cluster::start(1, 0).await;
    gpus::add_worker(&mut cluster, &gpus::listing(&["GPU-a"]), &podman.worker(&podman.engine, ""));
    let id = submit(&cluster, &image, &["--gpus", "1"], "ls /dev/all");
    assert_eq!(output(&cluster, &image, &["--", "echo", "without a GPU"]), "without a GPU\n");
    until_printed(&cluster, &["worker", "list"], "NVIDIA's container toolkit").await;
    until_printed(&cluster, &["job", "explain", &id], "an engine that cannot use them").await;
    cluster.until_status(0, "the fix", |status| status["causes"].to_string().contains("sudo")).await;
    assert_eq!(attempts_and_failures(&cluster, &id).await, [0, 0]);
    // Debian's Docker has no CDI.
    if is_docker() {
        return;
    }

    // As on WSL. Then an update breaks it while the worker runs.
    let devices = cdi_devices(&["all".to_owned()]);
    assert_eq!(cluster.client.ended(0, &id, secs(180)).await["state"], "completed");
    drop(devices);
    let id = submit(&cluster, &image, &["--gpus", "1"], "true");
    until_printed(&cluster, &["job", "explain", &id], "an engine that cannot use them").await;
    cluster.client.in_state(0, &id, "pending", secs(60)).await;
    assert_eq!(attempts_and_failures(&cluster, &id).await[1], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn an_engine_that_answers_but_does_not_run_jobs_as_promised_is_not_ready() {
    let podman = Podman::start().await;
    let mut cluster = Cluster::start(1, 0).await;
    // Under another user, a container sees the directory as one of a daemon with userns-remap does.
    for (option, cause) in [
        ("--pids-limit=-1", "cannot limit processes"),
        ("--user=4321", "--userns=host"),
        ("--device=/dev/none", "cannot start a container"),
    ] {
        cluster.add_worker_with(
            &podman.worker(&podman.engine, "").replace("options = [", &format!("options = ['{option}', ")),
        );
        until_printed(&cluster, &["worker", "list"], cause).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn an_image_of_another_architecture_is_returned_with_the_reason() {
    let podman = Podman::start().await;
    let image = podman.push("mainframe:1", "1", &["--arch=s390x"]);
    let cluster = cluster_with(&podman, &podman.engine, "").await;
    let id = submit(&cluster, &image, &[], "true");
    until_printed(&cluster, &["job", "explain", &id], "the image is for s390x").await;
    output(&cluster, &podman.push("tools:1", "1", &[]), &["--", "true"]);
    assert_eq!(attempts_and_failures(&cluster, &id).await, [1, 0]);
}

/// A worker that pulls through a proxy, and the name of an image there.
async fn behind_proxy(podman: &Podman, keys: &str) -> (Cluster, HttpProxy, String) {
    podman.push("tools", "1", &[]);
    let (proxy, mut cluster) = (HttpProxy::start(podman.registry.clone()).await, Cluster::start(1, 0).await);
    let insecure = format!("[[registry]]\nlocation = '{}'\ninsecure = true\n", proxy.address);
    fs::write(podman.path("registries.conf"), insecure).unwrap();
    cluster.add_worker_with(&podman.worker(&podman.engine, keys).replace(&podman.registry, &proxy.address));
    let image = format!("{}/tools", proxy.address);
    (cluster, proxy, image)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all engines"]
async fn slow_200_jobs_on_latest_ask_for_its_manifest_at_most_twice() {
    let podman = Podman::start().await;
    // A slow machine needs more than the default's five minutes for the jobs.
    let (cluster, proxy, image) = behind_proxy(&podman, "tag_check_secs = 1800").await;
    let job = json!({"type": "container", "payload": "", "image": image, "args": ["true"], "resources": {"cpus": 0.4}, "tags": ["t"]});
    cluster.client.post(0, "/jobs/batch", "batch", &vec![job; 200].into()).await.unwrap();
    cluster.cli(0, &["job", "wait", "--tag", "t", "--wait-timeout", "1800"]);
    assert!((1..=2).contains(&proxy.count("/manifests/")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all engines"]
async fn slow_a_registry_over_its_quota_is_asked_once_and_the_present_image_runs() {
    let podman = Podman::start().await;
    let (cluster, proxy, image) = behind_proxy(&podman, "").await;
    podman.ask(&["pull", &image]);
    let quota = br#"{"errors": [{"code": "TOOMANYREQUESTS", "message": "pull rate limit"}]}"#;
    proxy.set(|request, _| request.path.contains("/manifests/").then(|| (429, vec![], quota.into())));
    output(&cluster, &image, &["--", "true"]);
    proxy.count("");
    output(&cluster, &image, &["--", "true"]);
    assert_eq!(proxy.count(""), 0);
}

/// Runs jobs that print 1 to 2 MB, and pauses the worker for 5 s around their exits, perhaps with the engine's clients.
/// Returns how many have completed.
async fn pause_at_exit(cluster: &Cluster, image: &str, round: usize, with_clients: bool) -> usize {
    let sizes: Vec<usize> = (0..10).map(|job| 1_000_000 + 100_000 * job + 10_000 * round).collect();
    let script = |size| format!("mkfifo go; cat go; head -c {size} /dev/zero");
    let head = ["job", "submit", "--max-attempts", "1", "--disconnect-grace", "60", "--cpus", "0.1", "--memory", "64m"];
    let submit = |size| cluster.cli(0, &[&head[..], &["--image", image, "--", "sh", "-c", &script(size)]].concat());
    let ids: Vec<String> = sizes.iter().map(|size| submit(size).trim().to_owned()).collect();
    let gates: Vec<_> = ids.iter().map(|id| cluster.workers[0].dir.join(format!("data/work/{id}-1/work/go"))).collect();
    until(secs(120), "all run", async || gates.iter().all(|gate| gate.exists()).then_some(())).await;

    let worker = cluster.workers[0].process.as_ref().unwrap().pid();
    let paused: Vec<u32> = descendants(worker).into_iter().filter(|_| with_clients).chain([worker]).collect();
    let signal =
        |signal| paused.iter().for_each(|pid| _ = nix::sys::signal::kill(Pid::from_raw(pid.cast_signed()), signal));
    signal(Signal::SIGSTOP);
    gates.iter().for_each(|gate| drop(fs::File::options().write(true).open(gate).unwrap()));
    tokio::time::sleep(secs(5)).await;
    signal(Signal::SIGCONT);

    let mut completed = 0;
    for (id, size) in ids.iter().zip(sizes) {
        if cluster.client.ended(0, id, secs(120)).await["state"] == "completed" {
            assert_eq!(cluster.cli(0, &["job", "result", id]).len(), size);
            completed += 1;
        }
    }
    completed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all engines"]
async fn slow_a_paused_worker_delivers_no_short_output() {
    let podman = Podman::start().await;
    let (image, mut cluster) = (podman.push("tools:1", "1", &[]), Cluster::start(1, 0).await);
    cluster.add_worker_with(&podman.worker(&podman.engine, "").replace("jobs = 4", "jobs = 10"));
    cluster.workers_online(1).await;
    run(&mut cluster.local(0, &["worker", "admission", "closed"]));
    for round in 0..if is_docker() { 10 } else { 1 } {
        assert_eq!(pause_at_exit(&cluster, &image, round, false).await, 10);
    }
    let completed = pause_at_exit(&cluster, &image, 5, true).await;
    println!("with the engine's clients paused too, {completed} of 10 jobs completed");
}
