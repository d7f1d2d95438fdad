//! The reasons for which a worker does not bid for an announced job.

use ciro_base::wire::proto::mesh::v1::Appraisal;
use ciro_domain::workers::matching::Requirement;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Skip {
    WrongType,
    TooExpensive,
    Requirements,
    Model,
    Checkpoints,
    ClusterTooOld,
    Input,
    Cache,
    Disk,
    KeptSaves,
    Image,
    Timeout,
    PastHours,
    NotSettled,
    NoPayoutAddress,
    Metered,
    NoTokenPrices,
    Checked,
    RefusedClient,
    UnknownClient,
    UnpaidClient,
    BidHook,
    Unavailable,
    Busy,
}

impl Skip {
    /// A stable code for programs.
    pub fn code(self) -> &'static str {
        self.code_and_text().0
    }

    /// Completes the words "jobs that".
    pub fn text(self) -> &'static str {
        self.code_and_text().1
    }

    pub fn appraisal(self) -> Appraisal {
        Appraisal { code: self.code().to_owned(), text: self.text().to_owned() }
    }

    /// The reason that stands for a [`Requirement`]. A newer node may name one that this worker does not know.
    pub fn of_requirement(name: &str) -> Self {
        use Requirement as R;
        match Requirement::parse(name) {
            Some(R::Type) => Self::WrongType,
            Some(R::Input | R::Files | R::Env) => Self::Input,
            Some(R::Image) => Self::Image,
            Some(R::Settlement) => Self::NotSettled,
            Some(R::PayoutAddress) => Self::NoPayoutAddress,
            Some(R::Metered) => Self::Metered,
            Some(R::Check) => Self::Checked,
            Some(R::Model) => Self::Model,
            Some(R::SaveEverySecs) => Self::Checkpoints,
            Some(R::Workers | R::Shared | R::Secrets | R::Resources | R::GpuModel | R::Ssh | R::Preemptible)
            | Some(R::MinCpuCores | R::MinRamGb | R::MinGpuMemoryGb | R::MinReputation | R::RequiredFrameworks)
            | Some(R::Sandbox | R::MinCuda | R::MinComputeCapability | R::MaxWorkerLoad | R::MaxNetworkLatencyMs)
            | None => Self::Requirements,
        }
    }

    fn code_and_text(self) -> (&'static str, &'static str) {
        match self {
            Self::WrongType => ("wrong_type", "have a type which this worker does not run"),
            Self::TooExpensive => ("too_expensive", "offer less than this worker asks"),
            Self::Requirements => {
                ("requirements", "need more hardware or reputation, a newer driver, or other frameworks")
            }
            Self::Input => ("input", "have inputs which this worker does not accept"),
            Self::Model => ("model", "ask for a model which this worker does not serve"),
            Self::Checkpoints => {
                ("checkpoints", "need checkpoints = true for their type, or a higher outputs.store_bytes")
            }
            Self::ClusterTooOld => (
                "cluster_too_old",
                "have checkpoints, for which the operator must raise the cluster to feature level 8",
            ),
            Self::Cache => {
                ("cache", "have files which do not fit into the cache now (inputs.cache_bytes, inputs.max_bytes)")
            }
            Self::Disk => ("disk", "have files which do not fit on the disk now (its free space, or limits.disk_mb)"),
            Self::KeptSaves => (
                "kept_saves",
                "are runs of a client whose last saves take a quarter of this worker's disk: fetch or remove those runs",
            ),
            Self::Image => ("image", "need an image which this worker does not allow"),
            Self::Timeout => ("timeout", "have a timeout above max_run_secs"),
            Self::PastHours => {
                ("past_hours", "have a timeout past this worker's hours (worker.run_past_hours, hand_back_after_hours)")
            }
            Self::NotSettled => ("not_settled", "are not paid on chain (price.only_settled, price.accept_credit)"),
            Self::NoPayoutAddress => ("no_payout_address", "are paid on chain, and need worker.payout_address"),
            Self::Metered => ("metered", "are metered, and need prices by the hour"),
            Self::NoTokenPrices => ("no_token_prices", "have no limits of tokens, or ask for a model without a price"),
            Self::Checked => {
                ("checked", "are checked, and wait for a check or a trusted worker, or limits.refuse_checked is set")
            }
            Self::RefusedClient => ("refused_client", "are from a client in limits.refused_clients"),
            Self::UnknownClient => {
                ("unknown_client", "have no token or come from an open cluster, for a type with runs_client_code")
            }
            Self::UnpaidClient => {
                ("unpaid_client", "are from a client above limits.max_unpaid_percent, whose count halves every day")
            }
            Self::BidHook => ("bid_hook", "the [bidding] command has not accepted"),
            Self::Unavailable => {
                ("unavailable", "came outside this worker's hours, or while it or their type was paused")
            }
            Self::Busy => ("busy", "came while this worker was full or not asked"),
        }
    }
}
