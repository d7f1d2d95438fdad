//! A database that is away, slow, full, set back, shared, newer or not trusted. No job is refused for it.

use std::process::Stdio;

use serde_json::json;

use crate::harness::postgres::{Postgres, SHORT_RETENTION};
use crate::secs;

const JOBS: &str = "select count(*) from ciro.jobs";
const URL: &str = "CIRO__DATABASE_URL";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside every_end_is_written_once_although_leaders_and_connections_die"]
async fn jobs_wait_on_disk_for_the_database_and_beyond_the_backlog_are_counted_as_lost() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &SHORT_RETENTION).await;
    cluster.run_noops(1).await;
    cluster.history_is_complete().await;
    postgres.script("crash", &[]);
    cluster.run_noops(1_000).await;
    assert!(cluster.until_alarms(&["down"]).await.contains("Jobs are not affected"));
    let health = cluster.client.get(0, "/health").await.unwrap();
    assert_eq!((health.status, &health.body["components"]["database"]["status"]), (200, &json!("degraded")));
    cluster.until_shows("/history/status", |status| status["unwritten"] == 1_000).await;
    postgres.restart();
    postgres.until_shows(JOBS, "1001").await;
    cluster.until_shows("/status", |status| status["jobs"]["completed"].as_u64() < Some(300)).await;

    cluster.restart_with("CIRO__HISTORY__BACKLOG_MB", "0").await;
    cluster.history_is_complete().await;
    postgres.script("stop", &[]);
    cluster.run_noops(1_000).await;
    cluster.until_shows("/status", |status| status["jobs"]["completed"].as_u64() < Some(300)).await;
    cluster.until_alarms(&["down", "jobs_lost"]).await;
    cluster.kill(0);
    postgres.restart();
    cluster.restart(0).await;
    cluster.history_is_complete().await;
    cluster.until_alarms(&[]).await;
    let status = cluster.client.get(0, "/history/status").await.unwrap().body;
    let (lost, written) = (status["lost"].as_u64().unwrap(), postgres.sql(JOBS).parse::<u64>().unwrap());
    assert!(lost > 0 && lost + written == 2_001 && status["gaps"][0]["jobs"] == lost, "{written} rows, {status}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_that_was_set_back_gets_again_what_it_lost() {
    let postgres = Postgres::start(&["--pooler", "--standby"]);
    let standby = postgres.script("url", &["standby"]);
    let cluster =
        postgres.cluster(1, &[("CIRO__HISTORY__READ_URL", &standby), ("CIRO__HISTORY__SCHEMA", "user")]).await;
    let jobs = "select count(*) from \"user\".jobs";
    cluster.run_noops(10).await;
    assert_eq!(cluster.history_is_complete().await, 10);
    let dump = cluster.file("dump.sql", postgres.script("pg_dump", &["-n", "\"user\""]).as_bytes());

    cluster.run_noops(10).await;
    postgres.until_shows(jobs, "20").await;
    postgres.script("psql", &["-q1", "-v", "ON_ERROR_STOP=1", "-c", "drop schema \"user\" cascade", "-f", &dump]);
    postgres.until_shows(jobs, "20").await;

    postgres.sql("drop schema \"user\" cascade");
    postgres.until_shows(jobs, "20").await;

    // The standby gets nothing any more, and is promoted behind the pooler, which keeps the node's connection.
    std::fs::write(postgres.dir.join("first/data/pg_hba.conf"), "host all all 127.0.0.1/32 scram-sha-256\n").unwrap();
    postgres.sql(
        "select pg_reload_conf(); select pg_sleep(0.5); select pg_terminate_backend(pid) from pg_stat_replication",
    );
    cluster.run_noops(10).await;
    postgres.until_shows(jobs, "30").await;
    let late = cluster.client.get(0, "/history/stats").await.unwrap().body;
    assert!(late["rows"][0]["completed"].as_u64() <= Some(20), "reads go to the standby: {late}");
    postgres.script("promote", &[]);
    postgres.until_shows(jobs, "30").await;
    assert_eq!(cluster.history_is_complete().await, 30);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_database_that_was_set_back_gets_again_what_it_lost"]
async fn a_slow_full_or_newer_database_only_delays_the_history() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &[]).await;
    cluster.run_noops(1).await;
    cluster.history_is_complete().await;

    let locks = "begin; lock ciro.job_ends; select pg_sleep(600)";
    let mut slow =
        postgres.command("psql").args(["-c", locks]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    postgres.until_shows("select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1").await;
    cluster.run_noops(9).await;
    assert_eq!(cluster.client.get(0, "/history/status").await.unwrap().body["unwritten"], 9);
    postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'PgSleep'");
    slow.wait().unwrap();
    postgres.until_shows(JOBS, "10").await;

    postgres.sql(
        "create function full_disk() returns trigger language plpgsql as $$ begin raise disk_full; end $$;
         create trigger full_disk before insert on ciro.job_ends for each row execute function full_disk()",
    );
    cluster.run_noops(10).await;
    assert!(cluster.until_alarms(&["refused"]).await.contains("53100"));
    postgres.sql("drop function full_disk cascade");
    postgres.until_shows(JOBS, "20").await;

    // A newer version adds a column, and later makes a change that this one can not bear.
    postgres
        .sql("alter table ciro.job_ends add region text; insert into ciro.migrations values (1000, now(), 'next', 1)");
    cluster.restart_with(URL, &postgres.url).await;
    cluster.run_noops(10).await;
    assert_eq!(cluster.history_is_complete().await, 30);
    postgres.sql("insert into ciro.migrations values (1001, now(), 'later', 1001)");
    cluster.restart_with(URL, &postgres.url).await;
    cluster.run_noops(1).await;
    cluster.until_alarms(&["schema_too_new"]).await;
    assert_eq!(postgres.sql(JOBS), "30");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_database_that_was_set_back_gets_again_what_it_lost"]
async fn a_row_that_the_database_refuses_is_written_without_its_texts() {
    let postgres = Postgres::start(&[]);
    postgres.sql("create database latin owner ciro encoding 'LATIN1' template template0");
    let cluster = postgres.cluster(1, &[(URL, &format!("{}latin", postgres.url.strip_suffix("ciro").unwrap()))]).await;
    let job = |tag| json!({"type": "noop", "payload": "", "tags": [tag]});
    let batch = json!([job("a"), job("b"), job("🙂"), job("c"), job("d")]);
    assert_eq!(cluster.client.post(0, "/jobs/batch", "tags", &batch).await.unwrap().body["accepted"], 5);
    cluster.run_noops(1).await;
    assert_eq!(cluster.history_is_complete().await, 6);
    assert!(cluster.until_alarms(&["texts_left_out"]).await.contains("UTF8"));
    assert_eq!(postgres.script("psql", &["-At", "-d", "latin", "-c", "select count(tags) from ciro.jobs"]), "4");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_database_that_was_set_back_gets_again_what_it_lost"]
async fn a_restored_cluster_takes_the_history_over_and_another_cluster_gets_nothing() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &[]).await;
    cluster.run_noops(5).await;
    let twice = cluster.client.accepted(0, "twice", &json!({"type": "nobody", "payload": ""})).await;
    let twice = twice.body["id"].as_str().unwrap();
    let backup = cluster.file("backup", b"");
    cluster.cli(0, &["cluster", "backup", &backup]);
    cluster.client.cancel(0, twice).await;
    cluster.run_noops(2).await;
    assert_eq!(cluster.history_is_complete().await, 8);
    cluster.stop(0).await;
    cluster.kill_worker(0);
    let (old_node, old_members) = (cluster.nodes[0].dir.clone(), cluster.members.clone());

    cluster.replace_nodes();
    assert_eq!(cluster.cli_on_stopped(0, &["cluster", "restore", &backup]).0, Some(0));
    cluster.restart(0).await;
    cluster.client.cancel(0, twice).await;
    assert_eq!(cluster.history_is_complete().await, 6);
    assert_eq!(postgres.sql("select count(*), count(replaced_at) from ciro.job_ends"), "9|1");
    assert_eq!(cluster.client.get(0, "/jobs?order=ended").await.unwrap().body["jobs"].as_array().unwrap().len(), 8);
    cluster.stop(0).await;

    let source = postgres.sql("table ciro.source");
    (cluster.nodes[0].dir, cluster.members) = (old_node, old_members);
    cluster.launch(0);
    assert!(cluster.until_alarms(&["other_cluster"]).await.contains("stop this one"));
    cluster.stop(0).await;

    cluster.nodes[0].absent = true;
    cluster.replace_node(0);
    cluster.members = cluster.nodes[0].address();
    cluster.restart(0).await;
    cluster.client.accepted(0, "first", &json!({"type": "nobody", "payload": ""})).await;
    assert!(cluster.until_alarms(&["other_cluster"]).await.contains("history.schema"));
    assert_eq!(cluster.client.get(0, "/history/stats").await.unwrap().code(), "history_unavailable");
    assert_eq!(postgres.sql("table ciro.source"), source);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_certificate_of_version_1_and_pgpassword_work_as_with_psql"]
async fn only_a_database_with_the_right_certificate_gets_the_password() {
    let postgres = Postgres::start(&["--tls"]);
    let file = |name: &str| postgres.dir.join(name).display().to_string();
    let by_name = postgres.url.replace("127.0.0.1", "localhost");
    let url =
        |base: &str, mode: &str, authority: &str| format!("{base}?sslmode={mode}&sslrootcert={}", file(authority));
    let mut cluster = postgres.cluster(1, &[("RUST_LOG", "info,ciro::database=trace,tokio_postgres=trace")]).await;
    for (url, alarm, advice) in [
        (format!("{by_name}?sslmode=verify-full"), "down", "history.ca_file"),
        (url(&by_name, "verify-full", "root.pem"), "down", "history.ca_file"),
        (url(&postgres.url, "verify-full", "ca.pem"), "down", "sslmode=verify-ca"),
        (url(&by_name, "verify-full", "missing.pem"), "misconfigured", "missing.pem"),
        (format!("{by_name}?sslmode=prefer"), "misconfigured", "could turn TLS off"),
        (by_name.replace("ciro:", "ciro:wrong"), "refused", "password authentication failed"),
    ] {
        cluster.restart_with(URL, &url).await;
        let alarms = cluster.until_alarms(&[alarm]).await;
        assert!(alarms.contains(advice), "{url}: {alarms}");
    }
    for url in [
        url(&by_name, "verify-full", "ca.pem") + "&channel_binding=require",
        url(&by_name, "verify-full", "localhost.pem"),
        url(&postgres.url, "verify-ca", "ca.pem"),
        format!("{}?sslmode=require", postgres.url),
    ] {
        cluster.restart_with(URL, &url).await;
        cluster.client.ended(0, &cluster.submit_noops(1).await[0], secs(60)).await;
        cluster.history_is_complete().await;
        let encrypted =
            "select bool_and(ssl) from pg_stat_ssl join pg_stat_activity using (pid) where usename = 'ciro'";
        assert_eq!(postgres.sql(encrypted), "t", "{url}");
    }
    let password = std::fs::read_to_string(file("password")).unwrap();
    assert!(!cluster.log(0).contains(password.trim()), "the log has the password");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_version_1_and_pgpassword_work_as_with_psql() {
    let postgres = Postgres::start(&["--tls"]);
    // OpenSSL 3.0 makes version 1 without extensions.
    let sign = "openssl req -new -key localhost.key -subj /CN=localhost | openssl x509 -req -CA root.pem -CAkey root.key >localhost.pem";
    crate::harness::programs::run(std::process::Command::new("sh").args(["-ec", sign]).current_dir(&postgres.dir));
    let password = std::fs::read_to_string(postgres.dir.join("password")).unwrap();
    let url =
        postgres.url.replace(&format!(":{}", password.trim()), "") + "?sslmode=require&target_session_attrs=primary";
    for newest in ["TLSv1.3", "TLSv1.2"] {
        postgres.sql(&format!("alter system set ssl_max_protocol_version = '{newest}'"));
        postgres.sql("select pg_reload_conf()");
        let cluster = postgres.cluster(1, &[(URL, &url), ("PGPASSWORD", password.trim())]).await;
        cluster.history_is_complete().await;
        drop(cluster);
        postgres.sql("drop schema ciro cascade");
    }
}
