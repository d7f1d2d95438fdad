//! The rules by which the leader keeps a job from a worker that meets its requirements.
//!
//! The leader records a refusal where it decides, and explanations only read it, so the two cannot differ.

use crate::basics::plural::counted;
use crate::workers::worker::Worker;

/// Jobs that a stranger may hold beyond the number that it has completed.
pub const UNEARNED_JOBS: u64 = 2;

named_enum! {
    /// In the order in which the leader applies the rules. The names are causes in a worker's status.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum AwardRefusal {
        AboveOffer = "above_offer",
        NoResources = "no_resources",
        NoPlaceInLot = "no_place_in_lot",
        SameOwner = "same_owner",
        KeepsFailing = "keeps_failing",
        HasTried = "has_tried",
        Unearned = "unearned",
        RefusedByServer = "refused_by_server",
        CannotBePaid = "cannot_be_paid",
        LastAttempt = "last_attempt",
        Comparison = "comparison",
        AboveGoingPrice = "above_going_price",
        TrialOfAnother = "trial_of_another",
        LacksData = "lacks_data",
        DearerBill = "higher_bill",
        BilledMore = "billed_more",
        Unsigned = "unsigned",
        Outbid = "outbid",
        NoRoom = "no_room",
    }
}

/// An award stores the position in this list, so entries are only appended.
pub(crate) const COMPARING: [AwardRefusal; 6] = [
    AwardRefusal::LastAttempt,
    AwardRefusal::Comparison,
    AwardRefusal::AboveGoingPrice,
    AwardRefusal::DearerBill,
    AwardRefusal::BilledMore,
    AwardRefusal::LacksData,
];

impl AwardRefusal {
    /// The reason as a clause about the worker, such as "it has completed 1 job, so it may hold 3".
    pub fn describe(self, worker: Option<&Worker>) -> String {
        let clause = match self {
            Self::AboveOffer => "its price is above the job's offer",
            Self::NoResources => "its free resources are too small, or are set aside for a larger job",
            Self::NoPlaceInLot => "the job is checked, and the worker has no place in a lot",
            Self::SameOwner => "the job already has a run on a worker with the same payout address, or on a new one",
            Self::KeepsFailing => "it has failed several such jobs of this client in a row, and is paused for them",
            Self::HasTried => "it has tried the job before, and another worker has not",
            Self::Unearned if let Some(worker) = worker.filter(|it| it.is_proven()) => {
                let most = worker.completed.saturating_add(UNEARNED_JOBS);
                return format!("it has completed {}, so it may hold {most}", counted(worker.completed, "job"));
            }
            Self::Unearned => "it has completed nothing, so it gets at most 2 jobs at a time, and no last attempt",
            Self::RefusedByServer => "its server has refused this request",
            Self::CannotBePaid => "the client's balance cannot pay its bid",
            Self::LastAttempt => "it is not trusted, and the job's last attempt goes to a trusted worker",
            Self::Comparison => "the job goes to another worker, to compare what they bill",
            Self::BilledMore => "it has billed more time or tokens than other workers for such jobs",
            Self::AboveGoingPrice => "its expected bill is too far above the going price",
            Self::DearerBill => "a lower bill is expected from another worker that has room",
            Self::LacksData => "another worker has the job's files, its image or its process, and asks no more",
            Self::TrialOfAnother => "the job is the trial of a new worker",
            Self::Unsigned => "its bid has no valid signature",
            Self::Outbid => "a better bid won that round, and could not be awarded",
            Self::NoRoom => "its free slots went to jobs ahead in the queue",
        };
        clause.to_owned()
    }

    /// Whether the rule compares a bid with the offers of others. An award counts such bids as left out.
    pub fn compares_offers(self) -> bool {
        COMPARING.contains(&self)
    }
}
