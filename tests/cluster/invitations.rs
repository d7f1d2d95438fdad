//! One line makes a person's machine a worker, and gives that person a token.
//!
//! The step `packages` runs the guide itself, with services on separate machines.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use ciro_domain::access::Invitation;
use nix::unistd::geteuid;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::cluster::{Cluster, WITH_TOKENS};
use crate::harness::programs::{self, clean, run};
use crate::{secs, until};

const NOBODY: u32 = 65_534;

/// An account with an empty home directory. Its worker is stopped when it is dropped.
struct Person {
    home: TempDir,
    worker: PathBuf,
    user: Option<u32>,
}

impl Person {
    fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), worker: programs::worker(), user: None }
    }

    /// Needs root. The build directory may be closed to other users, so the program is copied.
    fn without_rights() -> Self {
        let mut person = Self::new();
        let copy = person.home.path().join("ciro-worker");
        run(Command::new("cp").arg(&person.worker).arg(&copy));
        fs::set_permissions(person.home.path(), fs::Permissions::from_mode(0o755)).unwrap();
        chown(person.home.path(), Some(NOBODY), None).unwrap();
        (person.worker, person.user) = (copy, Some(NOBODY));
        person
    }

    fn command(&self, program: PathBuf, args: &[&str]) -> Command {
        let mut command = clean(program);
        command.args(args).current_dir(self.home.path()).stdin(Stdio::null());
        command.env("HOME", self.home.path()).env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME");
        command
    }

    fn client(&self, args: &[&str]) -> Command {
        self.command(programs::coordinator(), args)
    }

    /// With `--data-dir`, so that no service of this machine is touched.
    fn owner(&self, args: &[&str]) -> Command {
        let mut command = self.command(self.worker.clone(), args);
        command.arg("--data-dir").arg(self.home.path().join("data"));
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        command
    }

    /// In a mount namespace whose `/dev/net/tun` has this mode. Test machines often close it to ordinary users.
    fn owner_with_tun(&self, mode: &str, args: &[&str]) -> Command {
        let script = format!(
            "mount -t tmpfs none /dev/net && mknod -m {mode} /dev/net/tun c 10 200 && \
             exec setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups \"$@\""
        );
        let mut command = self.command("unshare".into(), &["--mount", "sh", "-c", &script, "sh"]);
        command.arg(&self.worker).args(args).arg("--data-dir").arg(self.home.path().join("data"));
        command
    }

    fn has_no_worker_and_no_login(&self) -> bool {
        [".config/ciro", "data", ".config/ciro-coordinator/login"].iter().all(|it| !self.home.path().join(it).exists())
    }
}

impl Drop for Person {
    fn drop(&mut self) {
        drop(self.owner(&["stop"]).output());
    }
}

/// Both outputs of a command that ends with this code.
#[track_caller]
fn said(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {text}");
    text
}

#[track_caller]
fn assert_refused(command: &mut Command, code: i32, words: &str) {
    let text = said(command, code);
    assert!(text.contains(words), "{text}");
}

impl Cluster {
    async fn closed(nodes: usize) -> Self {
        Self::start_with(nodes, 0, &[WITH_TOKENS, ("CIRO__CLUSTER__CLOSED", "true")]).await
    }

    fn invite_person(&self, args: &[&str]) -> String {
        run(&mut self.local(0, &[&["invite"], args].concat())).trim().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shared_secret_admits_every_worker_that_has_it_and_no_other() {
    let directory = TempDir::new().unwrap();
    let secret = |name: &str| {
        let path = directory.path().join(name);
        fs::write(&path, format!("the secret of the {name} workers\r\n")).unwrap();
        path.display().to_string()
    };
    let (own, other) = (secret("own"), secret("other"));
    let settings = [("CIRO__CLUSTER__CLOSED", "true"), ("CIRO__CLUSTER__WORKER_SECRET_FILE", &*own.clone().leak())];
    let mut cluster = Cluster::start_with(1, 0, &settings).await;
    let config = |file: &str| format!("[jobs.work]\ncommand = ['cat']\n[network]\nsecret_file = '{file}'\n");
    let stranger = cluster.add_worker_with(&config(&other));
    cluster.strangers(2, &config(&own)).await;
    let is_refused = |status: &Value| status["causes"].to_string().contains("not_admitted");
    cluster.until_status(stranger, "the worker with another secret is refused", is_refused).await;
    assert_eq!(cluster.read("/workers").await["workers"].as_array().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invited_owner_of_a_closed_cluster_starts_with_the_prices_of_the_others() {
    let cluster = Cluster::closed(1).await;
    cluster.administer(&["balance", "unit", "EUR", "--decimals", "2"]);
    let (ana, first) = (Person::new(), cluster.invite_person(&["ana", "--free"]));
    said(&mut ana.owner(&["join", &first, "--run", "sha256", "--yes", "--per-cpu-hour", "2EUR"]), 0);
    // A worker declares prices in a currency a moment after it has joined, because it must learn the decimals.
    // Only an unused invitation shows prices, so each try is another person's.
    let mut tries = 0;
    until(secs(60), "a later owner sees the price of the first", async || {
        tries += 1;
        let (ben, line) = (Person::new(), cluster.invite_person(&[&format!("ben{tries}"), "--free"]));
        let joined = ben.owner(&["join", &line, "--run", "sha256", "--yes"]).output().unwrap();
        let told = String::from_utf8_lossy(&joined.stderr);
        assert!(joined.status.success() || told.contains("no other worker's price is known"), "{told}");
        told.contains("Other workers ask 2.00 EUR").then(|| assert!(joined.status.success(), "{told}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_is_kept_from_terms_that_get_no_jobs_and_from_replacing_the_worker_unawares() {
    let (cluster, ana) = (Cluster::closed(1).await, Person::new());
    cluster.administer(&["balance", "unit", "EUR", "--decimals", "2"]);
    let line = cluster.invite_person(&["ana", "--free"]);
    let join = |more: &[&str]| ana.owner(&[&["join", &line, "--run", "sha256", "--yes"], more].concat());
    assert_refused(&mut join(&["--only-settled", "yes"]), 2, "does not pay on chain");
    assert_refused(&mut join(&["--per-cpu-hour", "2"]), 2, "write 2EUR");
    assert_refused(&mut join(&["--per-gpu-hour", "2EUR"]), 2, "--per-cpu-hour: a price for GPUs needs one for CPUs");
    assert!(ana.has_no_worker_and_no_login());
    assert_refused(&mut join(&[]), 2, "--per-cpu-hour: no other worker's price is known");
    said(&mut join(&["--per-cpu-hour", "2EUR", "--hours", "mon-sun", "--memory", "777m"]), 0);

    let config = ana.home.path().join(".config/ciro/worker.toml");
    let written = fs::read_to_string(&config).unwrap();
    for (price, words) in [("3 USD", "expected EUR"), ("0.001 EUR", "more than 2 decimals")] {
        fs::write(&config, written.replace("2 EUR", price)).unwrap();
        assert_refused(&mut ana.owner(&["reload"]), 2, words);
    }
    assert_refused(&mut join(&["-c", "other.toml"]), 2, "belongs to a running worker");
    let status = run(&mut ana.owner(&["status"]));
    assert!(status.contains("2 EUR per CPU hour") && status.contains("takes jobs"), "{status}");
    fs::write(&config, written.replace("2 EUR", "3 EUR")).unwrap();
    assert!(said(&mut ana.owner(&["reload"]), 0).contains("Prices: 3 EUR per CPU hour"));

    let edited = fs::read_to_string(&config).unwrap().replace("max_unpaid_percent = 50", "max_unpaid_percent = 20");
    let edited =
        edited.replace("mon-sun", "mon,wed 18:00-08:00").replace("[limits]", "[limits]\nrefuse_checked = true");
    fs::write(&config, edited).unwrap();
    said(&mut join(&["--overwrite"]), 0);
    let kept = fs::read_to_string(&config).unwrap();
    let terms =
        ["\"mon wed 18:00-08:00\"", "ram_mb = 777", "3 EUR", "max_unpaid_percent = 20", "refuse_checked = true"];
    assert!(terms.iter().all(|term| kept.contains(term)), "{kept}");
    let replaced = said(&mut join(&["-c", "other.toml", "--overwrite", "--per-cpu-hour", "0"]), 0);
    assert!(replaced.contains("replaces the running worker, which asks 3 EUR"), "{replaced}");
    said(&mut ana.owner(&["stop"]), 0);
    assert_refused(&mut join(&["-c", "third.toml"]), 2, "belongs to the worker of");
    assert!(!ana.home.path().join("third.toml").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_learns_the_limits_and_prices_of_a_worker_as_soon_as_it_has_joined() {
    let (cluster, ben) = (Cluster::closed(1).await, Person::new());
    let told = said(&mut cluster.local(0, &["invite", "eva"]), 0);
    assert!(told.contains("pip install ./ciro_client-") && told.contains("ciro login LINE"), "{told}");
    let line = cluster.invite_person(&["ben"]);
    let terms = ["--disk", "3g", "--cpus", "1", "--per-cpu-hour", "7", "--price", "2", "--name", "attic"];
    let joined = said(&mut ben.owner(&[&["join", &line, "--run", "sha256", "--yes"], &terms[..]].concat()), 0);
    assert!(joined.contains("Disk: 3072 MiB"), "{joined}");

    let answer = run(&mut cluster.local(0, &["--json", "job", "types"]));
    let types: Value = serde_json::from_str(&answer).unwrap();
    assert!(types["closed"] == true && types["max_file_bytes"] == 2_u64 << 30 && !answer.contains("attic"), "{answer}");
    let sha256 = &types["job_types"][0];
    assert!(sha256["returns"] == "stdout" && sha256["network"] == true, "{answer}");
    let expected = json!({
        "workers": 1, "ready": true, "trusted": false, "cpus": 1, "architecture": std::env::consts::ARCH, "metered": true,
        "runs": false, "ssh": false,
        "hourly_prices": { "per_gpu": "0", "per_cpu": "7", "per_memory_gb": "0" }, "fixed_price": "2",
        "cache_bytes": 3_u64 << 30, "checkpoint_bytes": 3_u64 << 30, "max_run_secs": 604_800, "secs_left": null,
    });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(sha256["offers"][0].get(field), Some(value), "{field} in {answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_line_gives_a_worker_and_a_login_that_outlive_the_inviting_node_until_it_is_revoked() {
    let mut cluster = Cluster::closed(3).await;
    let names_all = |line: &String| line.parse::<Invitation>().unwrap().nodes.len() == 3;
    let line = until(secs(30), "a line with all nodes", async || {
        Some(cluster.invite_person(&["ben", "--same-person"])).filter(names_all)
    })
    .await;
    let (ben, eve) = (Person::new(), Person::new());
    let joined = said(&mut ben.owner(&["join", &line, "--run", "sha256"]), 0);
    assert!(joined.contains("sha256: works") && joined.contains("CPUs to offer"), "{joined}");
    assert!(!["Starknet", "Price per", "engine", "closed", "payout"].iter().any(|it| joined.contains(it)), "{joined}");
    let log = fs::read_to_string(ben.home.path().join("data/worker.log")).unwrap();
    assert!(!["closed", "payout address", "no price"].iter().any(|it| log.contains(it)), "{log}");
    assert!(!fs::read_to_string(ben.home.path().join(".config/ciro/worker.toml")).unwrap().contains("unpaid"));

    let as_mailed = cluster.file("line", format!("\u{feff}{}\r\n{}\r\n", &line[..72], &line[72..]).as_bytes());
    said(ben.client(&["login", "-"]).stdin(fs::File::open(&as_mailed).unwrap()), 0);
    let again = said(&mut ben.client(&["login", "--invitation-file", &as_mailed]), 0);
    assert!(again.contains("as ben, with these rights: submit"), "{again}");
    said(&mut ben.owner(&["join", &line, "--run", "sha256", "--yes", "--overwrite"]), 0);
    assert_refused(&mut ben.client(&["invite", "eve"]), 4, "not_allowed");
    assert_refused(&mut eve.owner(&["join", &line]), 4, "already used");
    assert_refused(&mut eve.client(&["login", &line]), 4, "already used");

    cluster.kill(0);
    let job = ["--patience", "60", "job", "run", "--type", "sha256", "--payload", "hello"];
    assert!(said(&mut ben.client(&job), 0).contains("2cf24dba"));

    let file: Value = serde_json::from_slice(&fs::read(ben.home.path().join("data/worker.json")).unwrap()).unwrap();
    let worker = file["worker_id"].as_str().unwrap();
    run(&mut cluster.local(1, &["worker", "trust", worker]));
    assert!(run(&mut cluster.local(1, &["--json", "worker", "trust"])).contains(worker));
    assert!(said(&mut cluster.local(1, &["uninvite", "ben"]), 0).contains(worker));
    assert!(!run(&mut cluster.local(1, &["--json", "worker", "trust"])).contains(worker));
    let is_out = async || run(&mut ben.owner(&["status"])).contains("the cluster is closed").then_some(());
    until(secs(60), "the worker is dismissed", is_out).await;
    assert_refused(&mut ben.client(&job), 4, "token_revoked");
    assert_refused(&mut eve.owner(&["join", &line]), 4, "revoked");
    assert_refused(&mut ben.client(&["login", &line]), 4, "revoked");
    assert!(eve.has_no_worker_and_no_login());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "scripts/test.sh --all: beside a_client_learns_the_limits_and_prices_of_a_worker_as_soon_as_it_has_joined"]
async fn a_line_that_does_not_work_says_why_and_changes_nothing() {
    let (cluster, other, ben) = (Cluster::closed(1).await, Cluster::closed(1).await, Person::new());
    let (line, expired) = (cluster.invite_person(&["ben"]), cluster.invite_person(&["eva", "--expires", "1s"]));
    let states = || {
        let listed: Value = serde_json::from_str(&cluster.invite_person(&["--list", "--json"])).unwrap();
        Vec::from_iter(listed["invitations"].as_array().unwrap().iter().map(|it| it["state"].to_string())).concat()
    };
    until(secs(30), "a line expires", async || states().contains("expired").then_some(())).await;

    let [mut moved, foreign] = [&line, &other.invite_person(&["ben"])].map(|text| text.parse::<Invitation>().unwrap());
    let unknown = Invitation { nodes: moved.nodes.clone(), ..foreign.clone() }.to_string();
    moved.nodes[0].addresses.clone_from(&foreign.nodes[0].addresses);
    for (line, codes, words) in [
        (&line[..line.len() - 9], [2, 2], "incomplete"),
        (&expired, [4, 4], "expired"),
        (&unknown, [4, 4], "does not know this invitation"),
        (&moved.to_string(), [2, 3], "othing was sent to it"),
    ] {
        assert_refused(&mut ben.owner(&["join", line]), codes[0], words);
        assert_refused(&mut ben.client(&["login", line]), codes[1], words);
    }
    assert_eq!(states(), r#""open""open""expired""expired""#);
    assert_refused(
        &mut ben.owner(&["join", &cluster.invite_person(&["ben", "--client-only"])]),
        2,
        "only for a client",
    );
    assert_refused(
        &mut ben.client(&["login", &cluster.invite_person(&["ben", "--worker-only"])]),
        2,
        "only for a worker",
    );
    assert!(ben.has_no_worker_and_no_login());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shell_needs_a_sandbox_an_ordinary_account_and_a_closed_cluster() {
    let (cluster, client) = (Cluster::closed(1).await, Person::new());
    let line = cluster.invite_person(&["ben"]);
    let join = ["join", &line, "--run-here", "--yes"];
    assert_refused(&mut client.owner(&join), 2, "may not run clients' code");
    if !geteuid().is_root() {
        return println!("THE REST WAS NOT CHECKED: it needs root, for a second account");
    }
    let owner = Person::without_rights();
    let home = owner.home.path().to_str().unwrap();
    assert_refused(&mut owner.owner_with_tun("600", &join), 1, "must be able to open /dev/net/tun");
    assert_refused(
        &mut owner.owner_with_tun("666", &[&join[..], &["--offer-dir", home]].concat()),
        2,
        "would show jobs",
    );
    assert!(said(&mut owner.owner_with_tun("666", &join), 0).contains("sh: works"));

    said(&mut client.client(&["login", &line]), 0);
    assert!(said(&mut client.client(&["job", "run", "--type", "sh", "--payload", "id -u"]), 0).contains("65534"));
    let with_variable = ["job", "run", "--type", "sh", "--env", "RATE=0.25", "--payload", "echo rate $RATE"];
    assert!(said(&mut client.client(&with_variable), 0).contains("rate 0.25"));
    let writes =
        ["job", "run", "--type", "sh", "--payload", "mkdir outputs; echo model >outputs/m", "--output-dir", "rr"];
    assert_refused(&mut client.client(&writes), 2, "the type sh returns only standard output");
    let submit = ["job", "submit", "--type", "sh", "--payload", "true"];
    let without_token = run(&mut cluster.local(0, &submit));
    run(&mut cluster.local(0, &["worker", "admission", "open"]));
    for job in [without_token, run(&mut client.client(&submit))] {
        let explained = run(&mut cluster.local(0, &["job", "explain", job.trim()]));
        assert!(explained.contains("only for jobs with a token, in a closed cluster"), "{explained}");
    }
    assert_refused(&mut owner.owner(&[&join[..], &["--overwrite"]].concat()), 4, "needs a closed cluster");

    said(&mut owner.owner(&["stop"]), 0);
    let config = owner.home.path().join(".config/ciro/worker.toml");
    assert_refused(&mut client.owner(&["--config", config.to_str().unwrap()]), 2, "it is root");
}
