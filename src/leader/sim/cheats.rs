//! The ways in which a simulated stranger cheats. All cheats have one owner.

use ciro_domain::{JobId, State};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// Seeds from this one on are raised to the newest feature level, and have two trusted workers, cheats and checked jobs.
pub(super) const FIRST_SEED: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cheat {
    AlwaysWrong,
    /// The share that gets most wrong results past a sample of 38.
    WrongIn3Percent,
    /// Right until it is proven, and wrong from then on.
    HonestUntilProven,
    /// Right for a result that will be checked at once, and otherwise as [`Self::WrongIn3Percent`].
    HonestInTrials,
    /// All keys agree on which jobs get a wrong result, and on that result.
    Colluding,
    /// Wrong in one job of ten, and takes a new key after a few jobs.
    ChangingKeys,
    NeverFinishing,
    ReportingFailures,
}

/// What a worker does with a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Compute,
    Invent,
    Stall,
    Fail,
}

/// The output of [`Act::Invent`].
pub(super) const JUNK: &[u8] = b"0000";

/// Whether the job is the only one of its lot so far.
pub(super) fn is_first_of_lot(state: &State, job: JobId) -> bool {
    state.job(job).and_then(|job| state.lots().lot(job.lot()?)).is_some_and(|lot| lot.awards == 1)
}

impl Cheat {
    pub const ALL: [Self; 8] = [
        Self::AlwaysWrong,
        Self::WrongIn3Percent,
        Self::HonestUntilProven,
        Self::HonestInTrials,
        Self::Colluding,
        Self::ChangingKeys,
        Self::NeverFinishing,
        Self::ReportingFailures,
    ];

    pub fn act(self, job: JobId, is_proven: bool, is_first: bool, rng: &mut StdRng) -> Act {
        let invents = match self {
            Self::AlwaysWrong => true,
            Self::WrongIn3Percent => rng.random_bool(0.03),
            Self::HonestUntilProven => is_proven,
            Self::HonestInTrials => !is_first && rng.random_bool(0.03),
            Self::Colluding => job.0[15].is_multiple_of(4),
            Self::ChangingKeys => rng.random_bool(0.1),
            Self::NeverFinishing => return Act::Stall,
            Self::ReportingFailures => return Act::Fail,
        };
        if invents { Act::Invent } else { Act::Compute }
    }
}
