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

const ALONE: &str = include_str!("../alone.txt");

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
    let is_alone = ALONE.lines().any(|line| line == scenario || scenario.starts_with(&format!("{line}::")));
    let slots = FREE.acquire_many(if is_alone { *SLOTS } else { 1 }).await.expect("the semaphore is never closed");
    Permit { scenario, granted: clock::instant(), _slots: slots }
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
