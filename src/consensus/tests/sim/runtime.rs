//! A runtime for Raft with virtual time, which advances when all tasks are waiting.
//!
//! The runtime has one thread, one list of sleepers, and a seeded random generator. Tasks are polled in rounds, in the
//! order of their numbers, because the order in which tokio's channels wake them is random. So a seed always gives the
//! same run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use openraft::AsyncRuntime;
use openraft::alias::AsyncRuntimeOf;
use openraft::rt::deterministic_rng::DeterministicRng;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::pauses::{self, Owner};
use crate::types::TypeConfig;

/// Tokio's channels work without its runtime.
type Tokio = AsyncRuntimeOf<TypeConfig>;
type Seeded = DeterministicRng<Tokio>;

/// Virtual time at the beginning of a simulation. Not 0, because Raft computes earlier instants.
const BEGIN: Duration = Duration::from_secs(1_000);

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Numbers of the tasks that are ready to run.
type Awake = Arc<Mutex<BTreeSet<u64>>>;

struct Alarm(u64, Awake);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.1.lock().insert(self.0);
    }
}

struct Clock {
    now: Cell<Duration>,
    /// Incremented by each sleep, so that sleepers with the same deadline wake in order, and by each use of the
    /// random generator.
    serial: Cell<u64>,
    sleepers: RefCell<BTreeMap<(Duration, u64), Waker>>,
    /// Tasks that have not been polled yet.
    spawned: RefCell<Vec<Task>>,
}

thread_local! {
    static CLOCK: Clock = const {
        Clock {
            now: Cell::new(BEGIN),
            serial: Cell::new(0),
            sleepers: RefCell::new(BTreeMap::new()),
            spawned: RefCell::new(Vec::new()),
        }
    };
}

fn serial() -> u64 {
    CLOCK.with(|clock| clock.serial.replace(clock.serial.get() + 1))
}

/// Runs `main` to its end, and the tasks that it spawns until then.
pub fn run<T: 'static>(seed: u64, main: impl Future<Output = T> + 'static) -> T {
    let (done, mut outcome) = oneshot::channel();
    pauses::reset();
    CLOCK.with(|clock| {
        clock.now.set(BEGIN);
        clock.serial.set(seed << 32);
        clock.sleepers.borrow_mut().clear();
        let first: Task = Box::pin(main.map(|value| drop(done.send(value))));
        // Dropping tasks of the previous run may spawn others.
        drop(clock.spawned.replace(vec![first]));
    });
    let (mut tasks, mut count, awake) = (BTreeMap::<u64, Task>::new(), 0, Awake::default());
    loop {
        let mut round = std::mem::take(&mut *awake.lock());
        for task in CLOCK.with(|clock| clock.spawned.take()) {
            tasks.insert(count, task);
            round.insert(count);
            count += 1;
        }
        if round.is_empty() {
            pass_time();
        }
        for number in round {
            let waker = Waker::from(Arc::new(Alarm(number, awake.clone())));
            let task = tasks.get_mut(&number).map(|task| task.as_mut().poll(&mut Context::from_waker(&waker)));
            if task.is_some_and(|polled| polled.is_ready()) {
                tasks.remove(&number);
            }
        }
        if let Ok(value) = outcome.try_recv() {
            return value;
        }
    }
}

pub fn spawn_in<F: Future + 'static>(owner: Owner, future: F) -> oneshot::Receiver<F::Output> {
    let (done, outcome) = oneshot::channel();
    let task = Box::pin(pauses::within(owner, future).map(|value| drop(done.send(value))));
    CLOCK.with(|clock| clock.spawned.borrow_mut().push(task));
    outcome
}

/// Advances the time to the next deadline.
fn pass_time() {
    let first = CLOCK.with(|clock| clock.sleepers.borrow_mut().pop_first());
    let ((at, _), sleeper) = first.expect("all tasks wait, and none for a deadline");
    CLOCK.with(|clock| clock.now.set(at));
    sleeper.wake();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    /// Converts to real instants with the same distances, for code that uses only the real clock.
    pub fn as_std(self) -> std::time::Instant {
        static FIRST: OnceLock<std::time::Instant> = OnceLock::new();
        *FIRST.get_or_init(ciro_base::clock::instant) + self.0
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Self(CLOCK.with(|clock| clock.now.get()))
    }

    fn checked_add(&self, more: Duration) -> Option<Self> {
        self.0.checked_add(more).map(Self)
    }

    fn checked_sub(&self, less: Duration) -> Option<Self> {
        self.0.checked_sub(less).map(Self)
    }
}

impl Instant {
    pub fn since_begin(self) -> Duration {
        self.0 - BEGIN
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, more: Duration) -> Self {
        Self(self.0 + more)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, more: Duration) {
        self.0 += more;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, less: Duration) -> Self {
        Self(self.0 - less)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, less: Duration) {
        self.0 -= less;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

/// The deadline, and the number of the sleep.
pub struct Sleep((Duration, u64));

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        CLOCK.with(|clock| {
            if clock.now.get() >= self.0.0 {
                return Poll::Ready(());
            }
            clock.sleepers.borrow_mut().insert(self.0, context.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        CLOCK.with(|clock| drop(clock.sleepers.borrow_mut().remove(&self.0)));
    }
}

/// A future and its time limit.
pub struct Timeout<F>(Pin<Box<F>>, Sleep);

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, &'static str>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.0.poll_unpin(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.1.poll_unpin(context).map(|()| Err("the time limit has passed")),
        }
    }
}

#[derive(Debug)]
pub(super) struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = &'static str;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> oneshot::Receiver<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        spawn_in(pauses::owner(), future)
    }

    fn sleep(duration: Duration) -> Sleep {
        Self::sleep_until(<Instant as openraft::Instant>::now() + duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        Sleep((deadline.0, serial()))
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        Timeout(Box::pin(future), Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout(Box::pin(future), Self::sleep_until(deadline))
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        false
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let drawn = Seeded::scope(serial(), async { Seeded::thread_rng() });
        drawn.now_or_never().expect("the generator never waits")
    }

    fn new(_: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        unreachable!("Raft does not call this")
    }
}
