//! Limits how many scenarios run at the same time, and records how long each ran.

use std::fs::File;
use std::io::Write as _;
use std::sync::LazyLock;
use std::time::Instant;

use ciro_base::clock;
use tokio::sync::{Semaphore, SemaphorePermit};

/// One and a half for each core, because a scenario mostly waits, and at least three.
static SLOTS: LazyLock<u32> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    u32::try_from(cores * 3 / 2).unwrap().max(3)
});

static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*SLOTS as usize));

const STEPS: &str = include_str!("../../steps.txt");

/// A scenario's right to run. When it is dropped, the seconds since it was granted are appended to the file that
/// `CIRO_TEST_TIMES` names.
pub struct Permit {
    scenario: String,
    granted: Instant,
    _slots: SemaphorePermit<'static>,
}

/// Waits until this scenario may run.
pub async fn enter() -> Permit {
    // The test runner names each thread after its test: `module::test`.
    let scenario = std::thread::current().name().expect("a test's thread has a name").to_owned();
    let slots =
        FREE.acquire_many(if is_alone(&scenario) { *SLOTS } else { 1 }).await.expect("the semaphore is never closed");
    Permit { scenario, granted: clock::instant(), _slots: slots }
}

/// Whether the scenario's row in the table of steps ends with `alone`. Rows for scenarios have `*` only at their end.
fn is_alone(scenario: &str) -> bool {
    let is_for_scenario = |row: &&str| {
        let pattern = row.split(' ').next().unwrap_or_default();
        pattern.strip_suffix('*').map_or(pattern == scenario, |start| scenario.starts_with(start))
    };
    let mut rows = STEPS.lines().filter_map(|row| row.strip_prefix("cluster::"));
    rows.find(is_for_scenario).is_some_and(|row| row.ends_with(" alone"))
}

#[test]
fn the_table_of_steps_says_which_scenarios_run_alone() {
    assert!(is_alone("members::any") && is_alone("workers::a_cancelled_job_is_stopped_on_its_worker"));
    assert!(!is_alone("workers::any") && !is_alone("members_of_another_module::any"));
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(path) = std::env::var_os("CIRO_TEST_TIMES") else { return };
        let line = format!("{:.1} {}\n", self.granted.elapsed().as_secs_f64(), self.scenario);
        let written =
            File::options().create(true).append(true).open(path).and_then(|mut it| it.write_all(line.as_bytes()));
        if let Err(error) = written {
            eprintln!("CIRO_TEST_TIMES: {error}");
        }
    }
}
