//! Containers that a worker keeps from one job to the next.

use nix::sys::signal::Signal;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::harness::podman::Podman;
use crate::warm::{Jobs, KEEPS, SERVE};
use crate::{secs, until};

fn jobs_with(image: &str, ram_mb: u64) -> Jobs {
    let resources = json!({"cpus": 1, "ram_mb": ram_mb});
    Jobs(json!({"type": "container", "image": image, "args": ["sh", "-c", SERVE], "resources": resources}))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman"]
async fn a_kept_container_serves_one_client_and_one_image_within_the_owners_limits() {
    let podman = Podman::start().await;
    let image = podman.push("warm:1", "first", &[]);
    let mut cluster = Cluster::start(1, 0).await;
    let keys = "max_disk_mb = 8\n[capabilities]\nram_mb = 512";
    cluster.add_worker_with(&podman.worker(&podman.engine, keys).replacen("[worker]\n", KEEPS, 1));
    cluster.until_worker_logged(0, "the container engine is ready").await;
    let jobs = jobs_with(&image, 128);
    jobs.assert_clients_are_apart(&cluster).await;
    jobs.assert_nothing_computes_for_free(&cluster).await;

    assert_eq!(jobs.output(&cluster, "head -c 5000000 /dev/zero >first; cat /version").await, "first");
    let second = "head -c 5000000 /dev/zero >second; [ ! -e first ] || sleep 600; echo in a new container";
    assert_eq!(jobs.output(&cluster, second).await, "in a new container");
    for (line, code) in [("head -c 9000000 /dev/zero >third; sleep 600", "disk_limit"), ("exit 3", "exit_code")] {
        let job = jobs.ended(&cluster, line).await;
        assert_eq!(job["error"]["code"], code, "{job}");
        assert_eq!(jobs.earlier_jobs(&cluster).await, 0);
    }

    // The kernel kills only the child, and the earlier job's files are the cause.
    let fill =
        "(for i in 1 2 3 4 5; do dd if=/dev/zero of=/tmp/$n-$i bs=7M count=1 2>/dev/null || exit; done) && echo $n";
    let small = jobs_with(&image, 64);
    assert_eq!([small.output(&cluster, fill).await, small.output(&cluster, fill).await], ["1", "1"]);

    // The owner gives the name to another image.
    podman.push("warm:1", "second", &[]);
    podman.ask(&["pull", &image]);
    assert_eq!(jobs.output(&cluster, "cat /version").await, "second");

    jobs_with(&image, 500).earlier_jobs(&cluster).await;
    assert_eq!(podman.containers(), 1, "the others have given up their memory");
    jobs.assert_pause_ends_all(&cluster).await;
    jobs.assert_pause_all_ends_a_busy_process(&cluster).await;
    assert_eq!(podman.containers(), 0);

    // A job right after the death of its container does not fail.
    jobs.earlier_jobs(&cluster).await;
    podman.ask(&["kill", podman.ask(&["ps", "--quiet"]).trim()]);
    assert_eq!(jobs.earlier_jobs(&cluster).await, 0);

    cluster.workers[0].process.as_mut().unwrap().signal(Signal::SIGKILL);
    until(secs(60), "no container is left", async || (podman.containers() == 0).then_some(())).await;
}
