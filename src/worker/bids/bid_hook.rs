//! The operator's command that filters bids or changes their prices.
//!
//! It runs once per announcement that this worker would bid for, with JSON on standard input and output
//! (docs/reference/worker.md). Jobs that its answer does not name get no bid. If the answer is late or malformed, or too
//! many commands run already, there is no bid at all.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::{Announcement, Bid, Bids, OpenJob};
use ciro_domain::Price;
use ciro_domain::money::metering::share;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::Semaphore;
use tracing::{debug, warn};

use crate::config::Amount;

/// Largest answer, in bytes.
const ANSWER_MAX: u64 = 256 * 1024;

/// The operator's configuration of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub path: PathBuf,
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
    pub limit: Duration,
    /// Commands that run at once. Beyond this there are no bids.
    pub parallel: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct BidHook {
    rule: Arc<Rule>,
    places: Arc<Semaphore>,
}

#[derive(Serialize)]
struct Question<'a> {
    room: u32,
    load_permille: u32,
    jobs: Vec<Candidate<'a>>,
}

/// A job that this worker would bid for at `price`.
#[derive(Serialize)]
struct Candidate<'a> {
    id: String,
    attempt: u32,
    #[serde(rename = "type")]
    kind: &'a str,
    price: String,
    max_price: Option<String>,
    expected_ms: u32,
    input_size: u64,
    timeout_secs: u32,
    priority: u32,
    client_address: Option<&'a str>,
    client: Option<&'a str>,
    settled: bool,
    metered: bool,
    checked: bool,
    image: Option<&'a str>,
    model: Option<&'a str>,
    resources: Option<Reserved<'a>>,
}

#[derive(Serialize)]
struct Reserved<'a> {
    cpus: f64,
    ram_mb: u64,
    gpus: u32,
    gpu_model: Option<&'a str>,
}

#[derive(Deserialize)]
struct Answer {
    bids: Vec<HookReply>,
}

#[derive(Deserialize)]
struct HookReply {
    id: String,
    /// `None`: the proposed price.
    price: Option<Amount>,
}

impl BidHook {
    pub fn new(rule: Rule) -> Self {
        let places = Arc::new(Semaphore::new(rule.parallel as usize));
        Self { rule: Arc::new(rule), places }
    }

    /// Returns the bids that the command leaves, well before the round closes.
    pub async fn appraise(&self, announcement: &Announcement, mut bids: Bids) -> Bids {
        let asked = std::mem::take(&mut bids.bids);
        if asked.is_empty() {
            return bids;
        }
        let jobs: BTreeMap<&[u8], &OpenJob> = announcement.jobs.iter().map(|job| (job.id.as_ref(), job)).collect();
        let Ok(_place) = self.places.try_acquire() else {
            debug!("no bid: the [bidding] command is busy");
            return bids;
        };
        let limit = self.rule.limit.min(Duration::from_millis(u64::from(announcement.window_ms) / 2));
        match tokio::time::timeout(limit, self.ask(&question(&bids, &asked, &jobs))).await {
            Ok(Ok(answer)) => bids.bids = kept(asked, &jobs, answer),
            Ok(Err(error)) => warn!(error, "no bid: the [bidding] command failed"),
            Err(_) => warn!(limit_ms = limit.as_millis(), "no bid: the [bidding] command took too long"),
        }
        bids
    }

    /// Runs the command. Cancel-safe: if dropped, the command and its children are killed.
    async fn ask(&self, question: &Question<'_>) -> Result<Answer, String> {
        let question = serde_json::to_vec(question).map_err(|error| format!("write question: {error}"))?;
        let mut command = Command::new(&self.rule.path);
        command.args(&self.rule.arguments).env_clear().envs(&self.rule.environment);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let child = command.process_group(0).kill_on_drop(true).spawn();
        let mut child = child.map_err(|error| format!("start {}: {error}", self.rule.path.display()))?;
        let _group = Group::of(&child);
        let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
        let say = async {
            if let Some(mut stdin) = stdin {
                // The command may answer without reading its input.
                let _ = stdin.write_all(&question).await;
            }
        };
        let hear = async {
            let mut said = Vec::new();
            if let Some(stdout) = stdout {
                stdout.take(ANSWER_MAX + 1).read_to_end(&mut said).await?;
            }
            Ok::<_, std::io::Error>(said)
        };
        let ((), said) = tokio::join!(say, hear);
        let said = said.map_err(|error| format!("read answer: {error}"))?;
        if said.len() as u64 > ANSWER_MAX {
            return Err(format!("its answer has more than {ANSWER_MAX} bytes"));
        }
        let status = child.wait().await.map_err(|error| format!("wait: {error}"))?;
        if !status.success() {
            return Err(format!("it ended with {status}"));
        }
        serde_json::from_slice(&said).map_err(|error| format!("its answer is not valid: {error}"))
    }
}

/// The process group of a command, which is killed after the answer. The kernel does not reuse the id while the group
/// has members.
struct Group(Option<Pid>);

impl Group {
    fn of(child: &Child) -> Self {
        Self(child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            let _ = killpg(pid, Signal::SIGKILL);
        }
    }
}

fn question<'a>(bids: &Bids, asked: &[Bid], jobs: &BTreeMap<&[u8], &'a OpenJob>) -> Question<'a> {
    let candidate = |bid: &Bid| {
        let job = *jobs.get(bid.job.as_ref())?;
        let max = (!job.any_price).then(|| wire::price_from_bytes(&job.max_price)).flatten();
        Some(Candidate {
            id: wire::job_id(&bid.job)?.to_string(),
            attempt: bid.attempt,
            kind: &job.r#type,
            price: wire::price_from_bytes(&bid.price)?.to_string(),
            max_price: max.map(|price| price.to_string()),
            expected_ms: bid.expected_ms,
            input_size: job.input_size,
            timeout_secs: job.timeout_secs,
            priority: job.priority,
            client_address: unless_empty(&job.client),
            client: job.payment.as_ref().and_then(|payment| unless_empty(&payment.client)),
            settled: job.payment.as_ref().is_some_and(|payment| payment.settled),
            metered: job.payment.as_ref().is_some_and(|payment| payment.metered),
            checked: job.payment.as_ref().is_some_and(|payment| payment.checked),
            image: unless_empty(&job.image),
            model: unless_empty(&job.model),
            resources: job.resources.as_ref().map(|it| Reserved {
                cpus: f64::from(u32::try_from(it.millicpus).unwrap_or(u32::MAX)) / 1_000.0,
                ram_mb: it.ram_mb,
                gpus: it.gpus,
                gpu_model: unless_empty(&it.gpu_model),
            }),
        })
    };
    let jobs = asked.iter().filter_map(candidate).collect();
    Question { room: bids.room, load_permille: bids.load_permille, jobs }
}

fn unless_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// The bids that the answer names, at its prices; none above the job's maximum.
fn kept(asked: Vec<Bid>, jobs: &BTreeMap<&[u8], &OpenJob>, answer: Answer) -> Vec<Bid> {
    let named: BTreeMap<String, Option<Amount>> = answer.bids.into_iter().map(|bid| (bid.id, bid.price)).collect();
    let keep = |mut bid: Bid| {
        let price = named.get(&wire::job_id(&bid.job)?.to_string())?;
        if let Some(Amount(price)) = price {
            let price = price
                .resolve(None)
                .inspect_err(|_| warn!(%price, "no bid: a price of the [bidding] command must be a whole number"))
                .ok()?;
            let job = jobs.get(bid.job.as_ref())?;
            let pays = job.any_price || wire::price_from_bytes(&job.max_price).is_some_and(|max| price <= max);
            if !pays {
                return None;
            }
            bid.hourly_part = wire::price_to_bytes(hourly_part_at(price, &bid)?);
            bid.price = wire::price_to_bytes(price);
        }
        Some(bid)
    };
    asked.into_iter().filter_map(keep).collect()
}

/// The same share of `price` is charged by time as of the price that was proposed.
fn hourly_part_at(price: Price, proposed: &Bid) -> Option<Price> {
    const WHOLE: u128 = 1_000_000_000;
    let (bid, hourly) = (wire::price_from_bytes(&proposed.price)?, wire::price_from_bytes(&proposed.hourly_part)?);
    let fraction = share(hourly, WHOLE, bid.0.max(1));
    Some(Price(share(price, fraction, WHOLE)).min(price))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ciro_base::clock;
    use ciro_domain::JobId;

    use super::*;

    fn bid_hook(script: &str, limit: u64) -> BidHook {
        BidHook::new(Rule {
            path: PathBuf::from("/bin/sh"),
            arguments: vec!["-c".to_owned(), script.to_owned()],
            environment: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
            limit: Duration::from_millis(limit),
            parallel: 1,
        })
    }

    fn id(job: u8) -> String {
        JobId([job; 16]).to_string()
    }

    fn announcement() -> Announcement {
        let job = |job: u8| OpenJob {
            id: Bytes::copy_from_slice(&[job; 16]),
            r#type: "nlp".to_owned(),
            max_price: wire::price_to_bytes(Price(50)),
            client: "0xabc".to_owned(),
            model: "tiny".to_owned(),
            ..OpenJob::default()
        };
        Announcement { window_ms: 20_000, jobs: (1..=3).map(job).collect(), ..Announcement::default() }
    }

    fn bids() -> Bids {
        let bid = |job: u8| Bid {
            job: Bytes::copy_from_slice(&[job; 16]),
            attempt: 1,
            price: wire::price_to_bytes(Price(10)),
            hourly_part: wire::price_to_bytes(Price(8)),
            expected_ms: 7,
        };
        Bids { room: 4, bids: (1..=3).map(bid).collect(), ..Bids::default() }
    }

    /// Jobs and prices of the bids that remain.
    async fn left(script: &str, limit: u64) -> Vec<(u8, u128)> {
        let left = bid_hook(script, limit).appraise(&announcement(), bids()).await;
        assert_eq!(left.room, 4);
        left.bids.iter().map(|bid| (bid.job[0], wire::price_from_bytes(&bid.price).unwrap().0)).collect()
    }

    #[tokio::test]
    async fn jobs_that_the_command_names_are_bid_for_at_its_prices() {
        let answer = format!(
            r#"cat > /dev/null; echo '{{"bids": [{{"id": "{}"}}, {{"id": "{}", "price": "42"}}, {{"id": "{}", "price": "51"}}]}}'"#,
            id(1),
            id(2),
            id(3)
        );
        assert_eq!(left(&answer, 10_000).await, [(1, 10), (2, 42)], "the third price is above the job's maximum");
        assert_eq!(left(r#"echo '{"bids": [{"id": "unknown"}]}'"#, 10_000).await, []);
    }

    #[test]
    fn a_new_price_keeps_its_hourly_share() {
        let proposed = &bids().bids[0];
        assert_eq!([5, 40].map(|price| hourly_part_at(Price(price), proposed)), [Some(Price(4)), Some(Price(32))]);
    }

    #[tokio::test]
    async fn the_command_gets_the_details_of_each_bid() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join("question");
        left(&format!(r#"cat > {}; echo '{{"bids": []}}'"#, note.display()), 10_000).await;
        let asked: serde_json::Value = serde_json::from_slice(&std::fs::read(note).unwrap()).unwrap();
        let first = &asked["jobs"][0];
        assert_eq!((&asked["room"], &first["id"], &first["type"]), (&4.into(), &id(1).into(), &"nlp".into()));
        assert_eq!((&first["price"], &first["max_price"]), (&"10".into(), &"50".into()));
        assert_eq!((&first["client_address"], &first["expected_ms"]), (&"0xabc".into(), &7.into()));
        assert_eq!(first["model"], "tiny");
    }

    #[tokio::test]
    async fn without_a_valid_answer_there_is_no_bid() {
        for script in ["exit 1", "echo nonsense", "true", "yes", r#"echo '{"bids": []}'; exit 3"#] {
            assert_eq!(left(script, 10_000).await, [], "{script}");
        }
    }

    #[tokio::test]
    async fn a_slow_command_is_killed_and_no_second_one_waits_for_it() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join("pid");
        let slow = bid_hook(&format!("sleep 60 & echo $! > {}; wait", note.display()), 4_000);
        let start = clock::instant();
        let (announcement, second) = (announcement(), slow.clone());
        let (first, second) =
            tokio::join!(slow.appraise(&announcement, bids()), second.appraise(&announcement, bids()));
        assert_eq!((first.bids.len(), second.bids.len()), (0, 0));
        assert!(start.elapsed() < Duration::from_secs(15), "took {:?}", start.elapsed());
        ends(&note).await;
    }

    #[tokio::test]
    async fn processes_that_the_command_started_end_with_its_answer() {
        let directory = tempfile::tempdir().unwrap();
        let note = directory.path().join("pid");
        let answer = format!(r#"{{"bids": [{{"id": "{}"}}]}}"#, id(1));
        let script = format!("sleep 60 > /dev/null & echo $! > {}; echo '{answer}'", note.display());
        assert_eq!(left(&script, 10_000).await, [(1, 10)]);
        ends(&note).await;
    }

    /// Waits until the process has ended whose id is in the file `note`.
    async fn ends(note: &std::path::Path) {
        let stat = format!("/proc/{}/stat", std::fs::read_to_string(note).unwrap().trim());
        let dies = async {
            while std::fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), dies).await.unwrap();
    }
}
