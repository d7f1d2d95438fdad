//! What a client and an operator can do about a worker.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside secrets_go_only_to_trusted_named_or_admitted_workers"]
async fn a_block_outlasts_leaving_and_the_junk_runs_again_elsewhere() {
    let mut cluster = Cluster::start(1, 0).await;
    let (number, cheat) = cluster.leaving_worker(&config(1, JUNK)).await;
    cluster.run_batch("junk", 6, json!({})).await;
    cluster.strangers(1, &config(10, HONEST)).await;
    for _ in 0..2 {
        cluster.cli(0, &["job", "rerun", "--worker", &cheat, "--tag", "junk"]);
    }
    let again = cluster.until_ended("rerun", secs(30)).await;
    assert_eq!(again.len(), 6);
    cluster.assert_right(&again).await;

    let dismissed = cluster.local(0, &["worker", "dismiss", &cheat]).output().unwrap();
    assert!(String::from_utf8_lossy(&dismissed.stderr).contains("no effect"), "{dismissed:?}");
    cluster.cli(0, &["worker", "block", &cheat]);
    cluster.let_leave(number, &cheat).await;
    cluster.kill(0);
    cluster.restart(0).await;
    cluster.launch_worker(number);
    cluster.id_of_worker(number).await;
    cluster.assert_right(&cluster.run_batch("later", 20, json!({})).await).await;
    assert!(cluster.cli(0, &["worker", "list", "--state", "all"]).contains("blocked"));
    cluster.cli(0, &["worker", "pardon", &cheat]);
    assert_eq!(cluster.cli(0, &["job", "run", "--type", "work", "--payload", "x", "--worker", &cheat]).trim(), "0000");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_go_only_to_trusted_named_or_admitted_workers() {
    let mut cluster = Cluster::start(1, 0).await;
    let tell = |price| config(price, "printenv KEY");
    let own = cluster.strangers(1, &tell(10)).await.remove(0);
    let job = |workers| json!({"type": "work", "payload": "", "secrets": {"KEY": "s3"}, "requirements": {"workers": workers}});
    cluster.administer(&["worker", "admission", "closed"]);
    cluster.cli(0, &["worker", "drain", &own]);
    let earlier = cluster.client.accepted(0, "while-closed", &job(json!({}))).await.body;
    cluster.administer(&["worker", "admission", "open"]);
    let stranger = cluster.strangers(1, &tell(1)).await.remove(0);

    let refused = cluster.client.post(0, "/jobs", "open", &job(json!({"except": [stranger]}))).await.unwrap();
    assert_eq!(refused.code(), "not_available");
    let named = cluster.client.accepted(0, "named", &job(json!({"only": [own]}))).await.body;
    let token = cluster.administer(&["token", "create", "--name", "lab", "--can", "submit", "--only-trusted"]);
    let private = cluster.client.with_token(token.trim()).accepted(0, "by-token", &job(json!({}))).await.body;
    assert_eq!(cluster.part_of(&private, "explain").await["reason"], "no_worker_fits");
    assert!(cluster.cli_fails(0, &["worker", "trust", &stranger]).contains("token"));

    cluster.cli(0, &["worker", "resume", &own]);
    for job in [earlier, named] {
        let ended = cluster.client.ended(0, job["id"].as_str().unwrap(), secs(30)).await;
        assert_eq!(
            (&ended["worker_id"], &ended["attempt"], &ended["state"]),
            (&json!(own), &json!(1), &json!("completed"))
        );
    }
    let invitation =
        format!("CIRO_WORKER_INVITATION={}", cluster.administer(&["worker", "invite", "--trusted"]).trim());
    cluster.add_worker_through(&["/usr/bin/env", &invitation], &tell(20));
    assert_eq!(cluster.client.ended(0, private["id"].as_str().unwrap(), secs(30)).await["worker_trusted"], true);
    assert_eq!(cluster.part_of(&private, "result").await["output"], STANDARD.encode("s3\n"));
    cluster.finish().await;
}
