//! Images and projects that were not made for this program.

use std::process::Command;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn an_image_that_was_built_as_root_runs_with_its_defaults() {
    let podman = Podman::start().await;
    let build = r#"mkdir -p "$0" && cd "$0" && mkdir -p root/.cache models app work && chmod 700 root &&
        echo model >root/.cache/blob && ln -s blob root/.cache/model && echo volume >models/a && echo own >work/own &&
        ln -s "$0.tar" models/host &&
        echo 'cat ~/.cache/model /models/a /work/own && touch ~/.cache/lock /models/b && whoami && echo $1' >app/main.sh"#;
    run(Command::new("sh").args(["-c", build]).arg(podman.path("root")));
    let image = podman.push("ml:1", "1", &["WORKDIR /app", "VOLUME /models", r#"ENTRYPOINT ["sh","main.sh"]"#]);
    let cluster = cluster_with(&podman, &podman.engine, "max_disk_mb = 32").await;
    assert_eq!(output(&cluster, &image, &["--image-defaults", "--", "hello"]), "model\nvolume\nown\nciro\nhello\n");
    let plain = ["--entrypoint", "sh", "--", "-c", "cat /models/a; echo $HOME $USER; [ ! -e /models/host ]"];
    assert_eq!(output(&cluster, &image, &plain), "volume\n/work ciro\n");
    assert_eq!(std::os::unix::fs::MetadataExt::uid(&podman.path("root.tar").metadata().unwrap()), 0);

    let own: &[&str] = &["--image-defaults", "--entrypoint", ""];
    for (options, script, advice) in [
        (&[][..], "", "add --image-defaults"),
        (own, "touch new", "add `VOLUME"),
        (own, "while :; do head -c 1000000 /dev/zero >/models/$((n += 1)); done", "its 32 MiB"),
    ] {
        let (_, detail) = error(&cluster, &submit(&cluster, &image, options, script)).await;
        assert!(detail.contains(advice), "{detail}");
    }
    assert_eq!((podman.containers(), podman.ask(&["volume", "ls", "--quiet"]).trim()), (0, ""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs podman, as root: scripts/test.sh containers"]
async fn a_project_runs_with_one_command_and_keeps_its_secrets() {
    let podman = Podman::start().await;
    let (image, project) = (podman.push("tools:1", "1", &["ENV OMP_NUM_THREADS=7"]), podman.path("project"));
    let write = r#"mkdir -p "$0/.git" "$0/.venv" && cd "$0" && ln -s /usr/bin/python3 .venv && echo TOKEN=a >.env &&
        printf '%s\n' '#!/bin/sh' 'echo epoch $PYTHONUNBUFFERED $OMP_NUM_THREADS $CIRO_CPUS' 'ls -A >outputs/9.ckpt' \
          'ln -s $PWD/outputs/9.ckpt outputs/last.ckpt' >train && chmod +x train"#;
    run(Command::new("sh").args(["-c", write]).arg(&project));
    let cluster = cluster_with(&podman, &podman.engine, "").await;
    let mut command = clean(coordinator());
    command.current_dir(&project).args(["--node", &cluster.api(0), "job", "run", "--image", &image]).args(SMALL);
    let done = command.args(["--attach", ".", "--output-dir", "model", "--", "./train"]).output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && said.contains("epoch 1 7 0.4\n"), "{said}");
    assert_eq!(fs::read_to_string(project.join("model/last.ckpt")).unwrap(), "model\noutputs\ntrain\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all engines"]
async fn slow_a_real_model_in_the_cache_of_root_gives_the_engines_own_output() {
    let (podman, image) = (Podman::start().await, "localhost/model:1");
    let archive = std::env::var("CIRO_TEST_MODEL_TREE").expect("scripts/test.sh sets it");
    let entry = r#"--change=ENTRYPOINT ["/opt/venv/bin/python","embed.py"]"#;
    podman.ask(&["import", "--change=WORKDIR /app", "--change=VOLUME /data", entry, &archive, image]);
    let expected = podman.ask(&[&BARE_RUN[..], &[image, "a kitten"]].concat());
    assert!(expected.contains("cat"), "{expected}");

    let mut cluster = Cluster::start(1, 0).await;
    cluster.add_worker_with(&podman.worker(&podman.engine, "").replace("images = [", "images = ['localhost/', "));
    let job = ["job", "run", "--exit-is-final", "--wait-timeout", "300", "--image", image];
    assert_eq!(cluster.cli(0, &[&job[..], &["--image-defaults", "--", "a kitten"]].concat()), expected);
    let said = cluster.cli_fails(0, &[&job[..], &["--workdir", "/app", "--", "a kitten"]].concat());
    assert!(said.contains("LocalEntryNotFoundError") && said.contains("add --image-defaults"), "{said}");
}
