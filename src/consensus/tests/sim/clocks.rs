//! Wall clocks of simulated nodes, of which at most one is wrong at a time, and the time that the nodes agree on.

use std::time::Duration;

use ciro_domain::Timestamp;
use openraft::{AsyncRuntime as _, Instant as _};
use rand::RngExt as _;

use super::runtime::{Instant, Runtime};
use super::{NODES, World};
use crate::trackers::clocks::{Known, TOLERATED};

/// Time on all clocks at the beginning. Not 0, so that a clock can be set back.
const BEGIN: Duration = Duration::from_secs(1_000_000);

/// Interval at which nodes ask each other for the time.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// Largest jump of a clock, in milliseconds.
const JUMP_MAX: i64 = 10 * 3_600_000;

pub struct Clock {
    /// How far the clock is ahead of the correct time.
    ahead_ms: i64,
    known: Known,
}

impl Default for Clock {
    fn default() -> Self {
        Self { ahead_ms: 0, known: Known::new(Duration::from_secs(60)) }
    }
}

fn right_time() -> Timestamp {
    Timestamp(u64::try_from((BEGIN + Instant::now().since_begin()).as_millis()).unwrap())
}

/// Checks that the state's time is not ahead of the correct time.
pub fn check(time: Timestamp) {
    let latest = right_time().0 + u64::try_from(TOLERATED.as_millis()).unwrap();
    assert!(time.0 <= latest, "the state is {} ms ahead of the right time", time.0 - right_time().0);
}

impl Clock {
    fn shown(&self) -> Timestamp {
        Timestamp(right_time().0.checked_add_signed(self.ahead_ms).unwrap())
    }
}

impl World {
    /// The time that `node` stamps on an entry. Like `wall_clocks::confirm`: `None` if nothing confirms its clock, and
    /// no other node answers.
    pub fn time_of(&self, node: usize) -> Option<Timestamp> {
        if !self.with(|it| it.clocks[node].known.is_confirmed()) {
            self.ask_each_other();
        }
        self.with(|it| {
            let clock = &mut it.clocks[node];
            let time = clock.known.time(clock.shown(), Instant::now().as_std());
            clock.known.is_confirmed().then_some(time)
        })
    }

    /// Sets one clock at a time to a wrong time and back, and lets the nodes ask each other, until the fault
    /// injection ends.
    pub async fn turn_clocks(self) {
        let mut wrong = None;
        while !self.with(|it| it.calm) {
            self.ask_each_other();
            Runtime::sleep(ASK_EVERY).await;
            self.with(|it| {
                if it.rng.random_range(0..10) == 0 {
                    it.seen.jumps += 1;
                    let node = wrong.take().unwrap_or_else(|| it.rng.random_range(0..NODES));
                    let is_right = it.clocks[node].ahead_ms == 0;
                    it.clocks[node].ahead_ms = if is_right { it.rng.random_range(-JUMP_MAX..=JUMP_MAX) } else { 0 };
                    wrong = is_right.then_some(node);
                }
            });
        }
    }

    /// A node that has just started knows only its own clock, and asks the others at once.
    pub fn forget_clocks(&self, node: usize) {
        self.with(|it| it.clocks[node].known = Clock::default().known);
        self.ask_each_other();
    }

    /// Nodes that are down or partitioned do not answer.
    fn ask_each_other(&self) {
        self.with(|it| {
            let now = Instant::now().as_std();
            let reached = std::array::from_fn::<bool, NODES, _>(|node| it.nodes[node].is_some() && !it.cut[node]);
            for (asking, asked) in (0..NODES).flat_map(|asking| (0..NODES).map(move |asked| (asking, asked))) {
                let said = (reached[asking] && reached[asked]).then(|| (it.clocks[asked].shown(), now));
                if asking != asked {
                    it.clocks[asking].known.record(super::id(asked), said);
                }
            }
        });
    }
}
