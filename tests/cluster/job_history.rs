//! The history of jobs in PostgreSQL: what is written, and how people and programs read it.

use std::collections::BTreeSet;
use std::process::Stdio;

use ciro_base::clock;
use ciro_submission::json_format;
use serde_json::{Value, json};

use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::postgres::{Postgres, SHORT_RETENTION};
use crate::secs;

const JOBS: &str = "select count(*) from ciro.jobs";

fn json_of(cluster: &Cluster, arguments: &[&str]) -> Value {
    serde_json::from_str(&cluster.cli(0, &[&["--json"], arguments].concat())).unwrap()
}

/// Kills the leader and cuts the database's connections in each of several rounds.
async fn write_under_faults(rounds: usize, each: usize) {
    let postgres = Postgres::start(&["--pooler"]);
    let mut cluster = postgres.cluster(3, &[("CIRO__JOBS__HOT", "500")]).await;
    for round in 1..=rounds {
        cluster.submit_noops(each).await;
        let has_enough =
            |status: &Value| status["jobs"]["completed"].as_u64() >= Some((round * each - each / 2) as u64);
        cluster.until_shows("/status", has_enough).await;
        postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'ciro'");
        let leader = cluster.leader().await;
        cluster.kill(leader);
        cluster.restart(leader).await;
    }
    cluster.run_noops(1).await;
    let all = rounds * each + 1;
    assert_eq!(cluster.history_is_complete().await, all as u64);
    assert_eq!(postgres.sql("select count(*), count(distinct job_id) from ciro.job_ends"), format!("{all}|{all}"));
    cluster.until_shows("/history/stats", |stats| stats["rows"][0]["completed"] == all).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_end_is_written_once_although_leaders_and_connections_die() {
    write_under_faults(3, 500).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside every_end_is_written_once_although_leaders_and_connections_die"]
async fn a_hundred_thousand_ends_are_written_once() {
    write_under_faults(10, 10_000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_jobs_are_read_through_the_same_routes_by_their_own_clients() {
    let postgres = Postgres::start(&[]);
    let cluster = postgres.cluster(1, &[&SHORT_RETENTION[..], &[WITH_TOKENS]].concat()).await;
    let [alice, bob] = ["alice", "bob"].map(|name| cluster.client.with_token(&cluster.create_token(0, name, "submit")));
    let own = alice.accepted(0, "own", &json!({"type": "noop", "payload": "", "tags": ["a \"b\" \\ {c,d} 🙂"]})).await;
    let own = own.body["id"].as_str().unwrap();
    let mut before = alice.ended(0, own, secs(30)).await;
    let events = alice.get(0, &format!("/jobs/{own}/events")).await.unwrap().body["events"].take();
    let mut ids = BTreeSet::from_iter(cluster.run_noops(700).await);
    ids.insert(own.to_owned());

    let old = cluster.until_shows(&format!("/jobs/{own}"), |job| job["kept_by"] == "history").await;
    before["kept_by"] = json!("history");
    assert_eq!(old, before);
    assert_eq!(alice.get(0, &format!("/jobs/{own}/events")).await.unwrap().body["events"], events);
    assert_eq!(alice.get(0, &format!("/jobs/{own}/status")).await.unwrap().body["state"], "completed");
    assert_eq!(alice.get(0, &format!("/jobs/{own}/explain")).await.unwrap().body["reason"], "completed");
    let submission = alice.get(0, &format!("/jobs/{own}/submission")).await.unwrap();
    assert!(submission.body["detail"].as_str().unwrap().contains("only the history"), "{submission:?}");
    assert_eq!(alice.get(0, "/jobs?order=ended").await.unwrap().body["jobs"], json!([old]));
    assert_eq!(bob.get(0, &format!("/jobs/{own}")).await.unwrap().code(), "unknown_job");
    assert_eq!(bob.get(0, "/jobs?order=ended&client=alice").await.unwrap().body["jobs"], json!([]));
    assert_eq!(bob.get(0, "/history/stats").await.unwrap().status, 403);
    assert_eq!(
        postgres.sql("select client, tags[1] from ciro.jobs where tags is not null"),
        "alice|a \"b\" \\ {c,d} 🙂"
    );
    assert_eq!(json_of(&cluster, &["job", "list", "--history", "--client", "alice"])["jobs"][0]["id"], own);

    let (listed, end) = list_in_pages(&cluster).await;
    assert_eq!((listed.len(), BTreeSet::from_iter(listed), end), (ids.len(), ids, 200));
    // A rewind that can not proceed hides no job.
    postgres.sql("update ciro.source set through = 'epoch', batch = 0; revoke insert on ciro.job_ends from ciro");
    assert_eq!(list_in_pages(&cluster).await.0.len(), 701);
    postgres.script("stop", &[]);
    let (listed, end) = list_in_pages(&cluster).await;
    assert!((16..700).contains(&listed.len()) && end == 503, "the node's jobs come first: {} {end}", listed.len());
    assert_eq!(alice.get(0, &format!("/jobs/{own}")).await.unwrap().code(), "history_unavailable");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside removed_jobs_are_read_through_the_same_routes_by_their_own_clients"]
async fn a_list_has_all_jobs_of_a_millisecond_that_retention_cut_through() {
    let postgres = Postgres::start(&[]);
    let cluster = postgres.cluster(1, &SHORT_RETENTION).await;
    // No worker runs them, so one log entry ends them all.
    let job = json!({"type": "other", "payload": "", "deadline": json_format::time(clock::now().after_ms(10_000))});
    let answer = cluster.client.post(0, "/jobs/batch", "late", &json!(vec![job; 700])).await.unwrap();
    assert_eq!(answer.body["accepted"], 700);
    postgres.until_shows("select count(*), count(distinct ended_at) from ciro.jobs", "700|1").await;
    let is_cut = |list: &Value| {
        let jobs = list["jobs"].as_array().into_iter().flatten();
        (1..700).contains(&jobs.filter(|job| job["kept_by"] == "history").count())
    };
    cluster.until_shows("/jobs?order=ended&limit=1000", is_cut).await;
    postgres.sql("update ciro.source set through = 'epoch', batch = 0; revoke insert on ciro.job_ends from ciro");
    assert_eq!(list_in_pages(&cluster).await.0.len(), 700);
    cluster.finish().await;
}

/// The ids of all finished jobs, which must come in the order of their ends, and the status of the last page.
async fn list_in_pages(cluster: &Cluster) -> (Vec<String>, u16) {
    let (mut jobs, mut cursor) = (Vec::<Value>::new(), String::new());
    let status = loop {
        let page = cluster.client.get(0, &format!("/jobs?order=ended&limit=97{cursor}")).await.unwrap();
        jobs.extend(page.body["jobs"].as_array().into_iter().flatten().cloned());
        let Some(next) = page.body["next_cursor"].as_str() else { break page.status };
        cursor = format!("&cursor={next}");
    };
    assert!(jobs.is_sorted_by(|one, next| one["finished_at"].as_str() >= next["finished_at"].as_str()));
    (jobs.iter().map(|job| job["id"].as_str().unwrap().to_owned()).collect(), status)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_job_has_a_row_for_each_end_and_counts_once() {
    let postgres = Postgres::start(&[]);
    postgres.sql("create role analyst");
    let settings = [("CIRO__HISTORY__INCLUDE", "error_text"), ("CIRO__HISTORY__READERS", "analyst")];
    let mut cluster = postgres.cluster(1, &settings).await;
    let script =
        r#"printf 'nul\0 🙂 ' >&2; head -c 10000000 /dev/zero | tr '\0' x >&2; printf '\0 last words' >&2; exit 3"#;
    cluster.add_worker_with(&format!("[jobs.fails]\ncommand = ['/bin/sh', '-c', '''{script}''']\n"));
    let job = json!({"type": "fails", "payload": "", "retry": {"max_attempts": 1}, "client_address": "0xA1"});
    let id = cluster.client.accepted(0, "fails", &job).await.body["id"].as_str().unwrap().to_owned();
    postgres.until_shows("select state, error_text like '%last words' from ciro.jobs", "failed|t").await;

    // The second end happens while the database is away, so its row is made from the job's history.
    postgres.script("stop", &[]);
    for _ in 0..2 {
        cluster.cli(0, &["job", "retry", &id]);
        cluster.client.ended(0, &id, secs(60)).await;
    }
    postgres.restart();
    let ends = "select attempts, error_code is null, replaced_at is null from ciro.job_ends order by ended_at";
    postgres.until_shows(ends, "1|f|f\n2|t|f\n3|f|t").await;
    let causes = postgres.sql("select count(*) filter (where cause = 'reopened'), max(attempt) from ciro.steps");
    assert_eq!(causes, "2|3");

    cluster.run_noops(5).await;
    cluster.until_shows("/history/stats", |stats| stats["rows"][0]["completed"] == 5).await;
    let by_client = json_of(&cluster, &["history", "stats", "--by", "client", "--name", "0x0a1", "--step", "day"]);
    let row = &by_client["rows"][0];
    assert_eq!((&row["name"], &row["failed"], &row["price"]), (&json!("0xa1"), &json!(1), &json!("0")), "{by_client}");
    let price = postgres.sql("select sum(price) from ciro.jobs");
    assert_eq!(json_of(&cluster, &["history", "stats", "--by", "type"])["rows"][0]["price"], price);
    let table = cluster.cli(0, &["history", "stats", "--by", "error", "--since", "2020-01-01"]);
    assert!(table.contains(&postgres.sql("select max(error_code) from ciro.jobs")), "{table}");
    assert_eq!(postgres.sql("select exit_code from ciro.jobs where state = 'failed'"), "3");
    let failures = json_of(&cluster, &["history", "stats", "--by", "failure"]);
    let name = failures["rows"][0]["name"].as_str().unwrap();
    assert!(name.starts_with("fails") && name.contains('3') && failures["rows"][0]["failed"] == 1, "{failures}");
    assert_eq!(postgres.sql("select count(*) from ciro.steps where cause in ('submitted', 'completed')"), "11");

    let days = |zone| {
        postgres.sql(&format!("set role analyst; set timezone = '{zone}'; select * from ciro.daily order by 1, 2, 3"))
    };
    assert_eq!(days("Pacific/Kiritimati"), days("Pacific/Pago_Pago"));
    let writes = postgres.command("psql").args(["-c", "set role analyst; delete from ciro.job_ends"]).output().unwrap();
    assert!(String::from_utf8_lossy(&writes.stderr).contains("permission denied"), "{writes:?}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_finds_changed_rows_and_rewind_writes_them_again() {
    let postgres = Postgres::start(&[]);
    let cluster = postgres.cluster(1, &[]).await;
    let ids = cluster.run_noops(20).await;
    assert_eq!(cluster.history_is_complete().await, 20);
    postgres.sql(&format!("delete from ciro.job_ends where job_id = '{}'", ids[3]));
    postgres.sql(&format!("update ciro.job_ends set state = 'failed' where job_id = '{}'", ids[7]));
    let checked = cluster.local(0, &["history", "check"]).output().unwrap();
    let said = String::from_utf8_lossy(&checked.stdout);
    assert!(checked.status.code() == Some(7) && said.contains(&ids[3]) && said.contains(": 2 differ"), "{checked:?}");
    cluster.cli(0, &["history", "rewind"]);
    assert_eq!(cluster.history_is_complete().await, 20);

    // What `history schema` prints makes a schema that nodes accept.
    let file =
        cluster.file("schema.sql", format!("set role ciro;\n{}", cluster.cli(0, &["history", "schema"])).as_bytes());
    postgres.script("psql", &["-q1", "-v", "ON_ERROR_STOP=1", "-c", "drop schema ciro cascade", "-f", &file]);
    postgres.until_shows(JOBS, "20").await;
    let uncommented = "select count(*) from pg_attribute join pg_class on pg_class.oid = attrelid
        where relnamespace = 'ciro'::regnamespace and relkind in ('r', 'p') and not relispartition and attnum > 0
        and col_description(attrelid, attnum) is null";
    assert_eq!(postgres.sql(uncommented), "0");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside check_finds_changed_rows_and_rewind_writes_them_again"]
async fn old_days_are_removed_while_they_are_read_and_jobs_are_written() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &[("CIRO__HISTORY__KEEP_DAYS", "0")]).await;
    cluster.run_noops(1).await;
    cluster.history_is_complete().await;
    postgres.sql(
        "set role ciro; create table ciro.job_ends_20200101 partition of ciro.job_ends
         for values from ('2020-01-01Z') to ('2020-01-02Z')",
    );
    let reads = "begin; select count(*) from ciro.job_ends; select pg_sleep(600)";
    let mut reader =
        postgres.command("psql").args(["-c", reads]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    postgres.until_shows("select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1").await;
    cluster.restart_with("CIRO__HISTORY__KEEP_DAYS", "90").await;
    postgres.until_shows("select count(*) from pg_inherits where inhdetachpending", "1").await;
    cluster.run_noops(5).await;
    postgres.until_shows(JOBS, "6").await;

    // The next leader finishes the removal.
    cluster.stop(0).await;
    postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'ciro' or wait_event = 'PgSleep' and pid <> pg_backend_pid()");
    reader.wait().unwrap();
    cluster.restart(0).await;
    postgres.until_shows("select to_regclass('ciro.job_ends_20200101') is null", "t").await;
    cluster.until_alarms(&[]).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_worker_of_a_redundant_job_is_credited_with_its_own_price() {
    let postgres = Postgres::start(&[]);
    let mut cluster = postgres.cluster(1, &[]).await;
    let mut workers = vec![];
    for price in [10, 20] {
        workers.extend(cluster.strangers(1, &crate::strangers::config(price, "cat")).await);
    }
    cluster.run_batch("twice", 3, json!({"redundancy": 2})).await;
    cluster.until_shows("/history/stats", |stats| stats["rows"][0]["price"] == "90").await;
    for (worker, owed) in workers.iter().zip(["30", "60"]) {
        let stats = json_of(&cluster, &["history", "stats", "--by", "worker", "--name", worker]);
        assert!(stats["rows"][0]["price"] == owed && stats["rows"][0]["completed"] == 3, "{stats}");
    }
}
