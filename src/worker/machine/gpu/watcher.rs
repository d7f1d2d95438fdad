//! Follows the state of the GPUs, and finds those that their owner uses.
//!
//! `nvidia-smi` names processes by ids that mean nothing in a container or under WSL. So a program counts as the owner's if
//! it is on a GPU that no job of this worker has asked for.
//!
//! Invariants
//!
//! * A job that has just ended, or a short peak of a desktop, does not count: two answers must show the user.
//! * An attempt starts on a reserved GPU only after a new answer has shown no user. So the owner also gets a GPU between two
//!   queued jobs, and a worker that has just started or resumed takes none away.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_base::tasks::Tasks;
use parking_lot::Mutex;
use tokio::sync::watch::{Receiver, Sender};
use tokio::time::sleep;

use super::{Gpus, Reading, answers, nvidia_smi};
use crate::machine::Gauge;

/// The usual interval of looks, and the longest one after failures of the tool.
const WATCH_EVERY: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The time between the two answers that must show a user.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// A GPU's load may still be that of a job for this long after its end.
const LOAD_LINGERS: Duration = Duration::from_secs(2);

/// Interval of checks whether a worker has ended its rest.
const REST_CHECK: Duration = Duration::from_millis(250);

/// The id of a GPU. `None` stands for all of them.
type Claimed = Option<String>;

#[derive(Debug)]
pub struct Watcher {
    gpus: Sender<Gpus>,
    gauge: Gauge,
    claims: Mutex<BTreeMap<Claimed, Claims>>,
    /// Locked during a look.
    looks: tokio::sync::Mutex<Looks>,
}

/// The jobs that can use one GPU.
#[derive(Debug, Default)]
struct Claims {
    running: usize,
    last_end: Option<Instant>,
}

#[derive(Debug, Default)]
struct Looks {
    last_began: Option<Instant>,
    /// The GPUs on which all recent answers have shown a user, and the time of the first of those.
    suspects: BTreeMap<String, Instant>,
}

/// While it exists, whatever runs on its GPUs counts as a job's.
pub struct Claim<'a> {
    watcher: &'a Watcher,
    claimed: Vec<Claimed>,
}

impl Watcher {
    pub fn new(gpus: Gpus, gauge: Gauge) -> Self {
        Self { gpus: Sender::new(gpus), gauge, claims: Mutex::default(), looks: tokio::sync::Mutex::default() }
    }

    pub fn subscribe(&self) -> Receiver<Gpus> {
        self.gpus.subscribe()
    }

    /// Looks again and again. While the worker `rests`, the tool is not run, because that would wake a laptop's GPU.
    pub async fn watch(&self, rests: impl Fn() -> bool) {
        let mut pause = Duration::from_secs(1);
        self.gpus.borrow().log();
        while self.gpus.borrow().may_have_any() {
            while rests() {
                sleep(REST_CHECK).await;
            }
            let began = clock::instant();
            let unconfirmed = self.look().await;
            pause = match self.gpus.borrow().failure {
                Some(_) => (pause * 2).min(PAUSE_MAX),
                None if unconfirmed.is_empty() => WATCH_EVERY,
                None => CONFIRM_AFTER,
            };
            sleep(pause.max(began.elapsed() * 10)).await;
        }
    }

    /// Whether a job may start on these GPUs. Without a user, this takes one run of the tool.
    pub async fn are_free(&self, cards: &[String]) -> bool {
        if !self.gpus.borrow().yields {
            return true;
        }
        while self.look().await.iter().any(|id| cards.contains(id)) {
            sleep(CONFIRM_AFTER).await;
        }
        let offered = self.gpus.borrow().offered();
        cards.iter().all(|id| offered.iter().any(|card| card.id == *id))
    }

    /// For a job that can use these GPUs, or with `None` all of them.
    pub fn claim(&self, cards: Option<&[String]>) -> Claim<'_> {
        let claimed = cards.map_or_else(|| vec![None], |ids| ids.iter().cloned().map(Some).collect());
        let mut claims = self.claims.lock();
        for id in &claimed {
            claims.entry(id.clone()).or_default().running += 1;
        }
        Claim { watcher: self, claimed }
    }

    /// Returns the GPUs that only one answer has shown in use. Callers that wait together share a look.
    async fn look(&self) -> Vec<String> {
        let asked = clock::instant();
        let mut looks = self.looks.lock().await;
        if looks.last_began.is_none_or(|began| began < asked) {
            let began = clock::instant();
            self.ask_tool(&mut looks.suspects, began).await;
            looks.last_began = Some(began);
        }
        looks.suspects.keys().filter(|id| !self.gpus.borrow().in_use.contains_key(*id)).cloned().collect()
    }

    async fn ask_tool(&self, suspects: &mut BTreeMap<String, Instant>, began: Instant) {
        let mut new = self.gpus.borrow().clone();
        let Ok((readings, mut new)) = Tasks::new().spawn_blocking(move || (new.look_again(), new)).await else {
            return;
        };
        self.gauge.note_gpu(answers::load_permille(&readings));
        let mut users = if new.yields { self.users(readings, began).await } else { BTreeMap::new() };
        suspects.retain(|id, _| users.contains_key(id));
        for id in users.keys() {
            suspects.entry(id.clone()).or_insert(began);
        }
        users.retain(|id, _| began.saturating_duration_since(suspects[id]) >= CONFIRM_AFTER);
        if new.in_use.is_empty() {
            new.in_use_since = clock::now();
        }
        new.in_use = users;
        if self.gpus.send_if_modified(|known| std::mem::replace(known, new).differs_from(known)) {
            self.gpus.borrow().log();
        }
    }

    /// By their GPUs, the programs that are not jobs. The `readings` are not older than `began`.
    async fn users(&self, mut readings: Vec<Reading>, began: Instant) -> BTreeMap<String, String> {
        let lingers_since = began.checked_sub(LOAD_LINGERS).unwrap_or(began);
        for reading in readings.iter_mut().filter(|it| self.was_claimed(&it.id, lingers_since)) {
            reading.percent = None;
        }
        readings.retain(|reading| reading.may_have_user() && !self.was_claimed(&reading.id, began));
        if readings.is_empty() {
            return BTreeMap::new();
        }
        let programs = Tasks::new().spawn_blocking(nvidia_smi::programs).await.unwrap_or_default();
        // A job may have started while the tool ran.
        readings.retain(|reading| !self.was_claimed(&reading.id, began));
        readings.iter().filter_map(|it| Some((it.id.clone(), answers::user_of(it, &programs)?))).collect()
    }

    fn was_claimed(&self, id: &str, since: Instant) -> bool {
        let claims = self.claims.lock();
        let mut relevant = [None, Some(id.to_owned())].into_iter().filter_map(|claimed| claims.get(&claimed));
        relevant.any(|claims| claims.running > 0 || claims.last_end >= Some(since))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut all = self.watcher.claims.lock();
        for id in self.claimed.drain(..) {
            let claims = all.entry(id).or_default();
            claims.running -= 1;
            claims.last_end = Some(clock::instant());
        }
    }
}
