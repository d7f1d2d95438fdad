//! The state that the agent shares with the worker's owner. It asks the coordinators about this worker, answers
//! `ciro-worker status`, and logs one line for each change.
//!
//! The monitor starts before any coordinator answers, so it can report that none does. No lock is held across an await.

mod causes;
mod changes;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ciro_base::clock::{self, Backoff};
use ciro_base::wire::proto::mesh::v1::Standing;
use ciro_domain::WorkerId;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::currency::Currency;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::changes::ChangeLog;
use super::activity::Activity;
use super::gate::Gate;
use super::status::{Cause, Earnings, JobCounts, Market, ReputationChange, RunningJob, SshConnection, Status};
use crate::attempts::attempt::AttemptRunner;
use crate::bids::price_list::PriceList;
use crate::cluster::coordinator_client::CoordinatorClient;
use crate::cluster::moving::{self, Destination};
use crate::files::disk::Cleaner;
use crate::machine::share::Share;
use crate::settings::Settings;

/// The interval of inquiries. It begins shorter whenever the worker is not ready for jobs yet.
const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_FIRST: Duration = Duration::from_millis(200);
const INTERVALS_IN_A_CROWD: u32 = 6;

pub(crate) struct Monitor {
    pub gate: Mutex<Gate>,
    pub activity: Mutex<Activity>,
    pub share: Arc<Share>,
    /// The last token or unit that a coordinator has named.
    pub currency: watch::Sender<Option<Currency>>,
    /// Whether that is a token on a chain.
    pub has_token: AtomicBool,
    /// Whether a coordinator has said that its cluster has money.
    has_money: AtomicBool,
    has_invitation: bool,
    /// The fields that never change.
    fixed: Status,
    job_types: Vec<String>,
    /// Settings that the owner has reloaded, until the agent takes them.
    pub reloaded: Mutex<Option<Settings>>,
    /// Where the owner has moved the worker.
    pub moves: watch::Sender<Destination>,
    /// Set when the agent starts.
    pub started_parts: OnceLock<(Cleaner, Arc<AttemptRunner>)>,
    typed: Mutex<Typed>,
    started: Instant,
    client: OnceLock<CoordinatorClient>,
    log: Mutex<ChangeLog>,
}

/// The owner's settings, as the worker understands them. A reload changes them.
struct Typed {
    price_list: PriceList,
    hours: String,
    warnings: Vec<String>,
    money_warnings: Vec<String>,
    /// Those of them that hold if the operator pays by hand.
    warnings_by_hand: Vec<String>,
}

impl Typed {
    fn of(settings: &Settings) -> Self {
        let (price_list, hours) = (settings.price_list.clone(), settings.owner.hours.describe());
        let (money_warnings, warnings_by_hand) = (settings.money_warnings(false), settings.money_warnings(true));
        Self { price_list, hours, warnings: settings.all_warnings(), money_warnings, warnings_by_hand }
    }
}

impl Monitor {
    pub fn new(settings: &Settings, id: WorkerId, share: Share) -> Arc<Self> {
        let Settings { capabilities, price_list, data_dir, owner, .. } = settings;
        let fixed = Status {
            worker_id: Some(id),
            name: capabilities.name().map(str::to_owned),
            slots: capabilities.max_parallel_jobs,
            payout_address: capabilities.payout_address,
            ..Status::default()
        };
        let mut activity = Activity::default();
        activity.gpu_problems = settings.gpus.problems();
        Arc::new(Self {
            gate: Mutex::new(Gate::new(data_dir, owner.hours.clone(), !price_list.needs_currency())),
            activity: Mutex::new(activity),
            share: Arc::new(share),
            currency: watch::Sender::new(None),
            has_token: AtomicBool::new(false),
            has_money: AtomicBool::new(false),
            has_invitation: settings.invitation.is_some(),
            fixed,
            job_types: capabilities.job_types.clone(),
            reloaded: Mutex::default(),
            moves: watch::Sender::default(),
            started_parts: OnceLock::new(),
            typed: Mutex::new(Typed::of(settings)),
            started: clock::instant(),
            client: OnceLock::new(),
            log: Mutex::default(),
        })
    }

    fn money_warnings<'t>(&self, typed: &'t Typed) -> &'t [String] {
        let is_paid_by_hand = self.currency.borrow().is_some() && !self.has_token.load(Ordering::Relaxed);
        if is_paid_by_hand { &typed.warnings_by_hand } else { &typed.money_warnings }
    }

    pub fn warnings(&self) -> Vec<String> {
        let typed = self.typed.lock();
        let of_unit = typed.price_list.unit_warning(self.currency.borrow().as_ref());
        let of_engine = self.started_parts.get().and_then(|(_, runner)| runner.executor.engine_warning());
        let others = [of_unit, self.share.weight_problem(), of_engine, self.activity.lock().awake_problem.clone()];
        let of_money = self.money_warnings(&typed).iter().filter(|_| self.has_money.load(Ordering::Relaxed));
        typed
            .warnings
            .iter()
            .chain(of_money)
            .chain(&self.share.problems)
            .cloned()
            .chain(others.into_iter().flatten())
            .collect()
    }

    /// Refuses prices that the cluster's currency cannot express. While no leader answers, an unknown one may fit.
    pub async fn reload(&self, settings: Settings) -> Result<(), String> {
        if settings.price_list.depends_on_currency() {
            let status = self.status(false).await;
            let has_leader = status.connected && !status.causes.iter().any(|cause| cause.code == "no_leader");
            let currency = status.market.currency.as_ref();
            if let Some(problem) = settings.price_list.problem(currency).filter(|_| has_leader || currency.is_some()) {
                return Err(format!("the price {problem}"));
            }
        }
        let typed = Typed::of(&settings);
        tracing::info!(prices = typed.price_list.describe(), hours = typed.hours, "configuration reloaded");
        self.gate.lock().set_hours(settings.owner.hours.clone());
        *self.typed.lock() = typed;
        *self.reloaded.lock() = Some(settings);
        Ok(())
    }

    /// Whether the worker runs no job, and takes none because it is paused or outside its hours.
    pub fn rests(&self) -> bool {
        let is_closed = self.gate.lock().is_closed(clock::now());
        is_closed && self.activity.lock().running.is_empty()
    }

    /// False while the worker still looks for its first coordinator, and so has no agent.
    pub fn is_watching(&self) -> bool {
        self.client.get().is_some()
    }

    /// Asks the coordinators from time to time, until the task is cancelled.
    pub async fn watch(self: Arc<Self>, client: CoordinatorClient) {
        let client = self.client.get_or_init(|| client);
        let mut backoff = Backoff::new(INTERVAL_FIRST, INTERVAL);
        loop {
            backoff.pause().await;
            if !self.status(false).await.causes.iter().any(causes::is_usual_at_start) {
                backoff.reset();
                wait_for_next_inquiry(client).await;
            }
        }
    }

    /// Asks a coordinator now, and logs what has changed. Only a `full` status has earnings and going prices.
    pub async fn status(&self, full: bool) -> Status {
        let answer = match self.client.get() {
            Some(client) => client.inquire(full).await.map_err(|error| error.to_string()),
            None => Err("none has answered since the start".to_owned()),
        };
        let standing = answer.clone().ok().flatten().unwrap_or_default();
        let mut market = Market::of(&standing);
        self.learn_currency(&mut market);
        let blocking = self.blocking_causes(&answer);
        let mut warnings = self.warnings();
        let earlier_address = standing.payout_address.parse().ok().filter(|_| self.fixed.payout_address.is_none());
        warnings.extend(earlier_address.map(|address: Felt| {
            format!("the cluster still pays {address}, which this worker has named before: set worker.payout_address")
        }));
        if standing.has_leader && !standing.settles {
            warnings.extend(self.typed.lock().price_list.warning_without_chain());
        }
        let (prices, hours) = {
            let typed = self.typed.lock();
            (typed.price_list.describe(), typed.hours.clone())
        };
        let activity = self.activity.lock();
        let now = clock::instant();
        let others = if blocking.is_empty() {
            causes::of_market(&activity, &standing, &market, &self.job_types, now)
        } else {
            vec![]
        };
        let mut log = self.log.lock();
        log.note_blocking(&blocking, self.started.elapsed() < INTERVAL);
        log.note_others(&others, activity.last_win);
        let runner = self.started_parts.get().map(|(_, runner)| runner);
        let changes = standing.reputation_changes.into_iter();
        Status {
            uptime_secs: self.started.elapsed().as_secs(),
            connected: answer.is_ok(),
            takes_jobs: blocking.is_empty(),
            causes: [blocking, causes::of_types(&activity, now), others].concat(),
            running: running_jobs(&activity),
            ssh: ssh_connections(&activity),
            kept: runner.map(|runner| runner.executor.kept.status()).unwrap_or_default(),
            unsaved: runner.map(|runner| runner.checkpoints.unsaved.lock().clone()).unwrap_or_default(),
            kept_saves: runner.map(|runner| runner.checkpoints.kept.lock().all()).unwrap_or_default(),
            unstored_outputs: standing.needed_outputs.map(|needed| needed.sha256.len()),
            trusted: standing.trusted,
            reputation: standing.reputation,
            reputation_changes: changes
                .map(|it| ReputationChange { fact: it.fact, times: it.times, value: it.value })
                .collect(),
            earnings: standing.earnings.as_ref().map(Earnings::of),
            rejected: activity.held.rejected,
            jobs: job_counts(&activity, &market),
            market,
            prices,
            hours,
            warnings,
            payout_address: self.fixed.payout_address.or(earlier_address),
            disk: self.started_parts.get().map(|(cleaner, _)| cleaner.disk.measured().usage),
            ..self.fixed.clone()
        }
    }

    /// A node that is still starting may know no token, so the last one stays.
    fn learn_currency(&self, market: &mut Market) {
        let has_money = market.has_money();
        self.replace_currency(market.currency.take(), !market.is_unit);
        if has_money && !self.has_money.swap(true, Ordering::Relaxed) {
            self.money_warnings(&self.typed.lock()).iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        market.currency = self.currency.borrow().clone();
        market.is_unit = market.currency.is_some() && !self.has_token.load(Ordering::Relaxed);
    }

    /// Takes the unit of an announcement, so that no bid has outdated decimals.
    pub fn learn_unit(&self, unit: Option<Currency>) {
        self.replace_currency(unit, false);
    }

    fn replace_currency(&self, told: Option<Currency>, is_token: bool) {
        if told.is_some() && told != *self.currency.borrow() {
            self.typed.lock().price_list.unit_warning(told.as_ref()).inspect(|warning| tracing::warn!("{warning}"));
            self.has_token.store(is_token, Ordering::Relaxed);
            self.currency.send_replace(told);
        }
    }

    /// The causes for which the worker can get no job at all.
    fn blocking_causes(&self, answer: &Result<Option<Standing>, String>) -> Vec<Cause> {
        let mut all = self.gate.lock().causes(clock::now());
        match answer {
            Err(why) => {
                all.push(Cause::new("no_coordinator", format!("no coordinator answers: {why}. {}", moving::ADVICE)));
            }
            Ok(standing) => {
                let problem = self.typed.lock().price_list.problem(self.currency.borrow().as_ref());
                all.extend(problem.map(|problem| Cause::new("invalid_price", format!("the price {problem}"))));
                let is_joining = self.has_invitation && self.started.elapsed() < INTERVAL;
                all.extend(standing.as_ref().and_then(|standing| causes::of_standing(standing, is_joining)));
            }
        }
        all
    }
}

/// In a crowd a worker asks rarely, unless it has lost its coordinators.
async fn wait_for_next_inquiry(client: &CoordinatorClient) {
    for _ in 0..INTERVALS_IN_A_CROWD {
        tokio::time::sleep(INTERVAL).await;
        if !client.coordinators.is_crowd() || client.next().is_none() {
            return;
        }
    }
}

fn running_jobs(activity: &Activity) -> Vec<RunningJob> {
    let jobs = activity.running.iter().map(|((id, _), job)| RunningJob {
        id: *id,
        r#type: job.kind.clone(),
        name: job.name.clone(),
        running_secs: job.since.elapsed().as_secs(),
        timeout_secs: Some(job.timeout.as_secs()),
        gpus: job.gpus,
        saves: job.preemptible.is_some(),
        run: job.is_run,
        streamed: job.asks_model && job.log.was_read(),
        price: job.price,
        settled: job.payment.settled,
        metered: job.payment.metered,
    });
    jobs.collect()
}

fn ssh_connections(activity: &Activity) -> Vec<SshConnection> {
    let all = activity.connections.iter().map(|connection| SshConnection {
        job: connection.key.0,
        client: Some(connection.client.clone()).filter(|name| !name.is_empty()),
        open_secs: connection.since.elapsed().as_secs(),
    });
    all.collect()
}

fn job_counts(activity: &Activity, market: &Market) -> JobCounts {
    let skipped = activity.skipped.iter().filter(|(_, count)| **count > 0);
    let skipped = skipped.map(|(skip, count)| (skip.code().to_owned(), *count)).collect();
    let mut counts = JobCounts { skipped, ..JobCounts::default() };
    for (kind, bids) in &activity.bids {
        counts.bid += bids.made;
        counts.won += bids.won;
        if bids.made > bids.won {
            let is_higher = market
                .going_prices
                .get(kind)
                .is_some_and(|going| bids.last.bill(market.run_ms.get(kind).copied()) > *going);
            let reason = if is_higher { "higher_price" } else { "other" };
            *counts.lost.entry(reason.to_owned()).or_default() += bids.made - bids.won;
        }
    }
    counts.seen = counts.bid + counts.skipped.values().sum::<u64>();
    counts
}
