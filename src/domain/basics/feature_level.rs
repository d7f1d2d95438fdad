//! Feature levels: which log, state and message formats the members of a cluster may use.
//!
//! The cluster's level is a number in the state. Every build knows the levels up to [`NEWEST`]. A format that a
//! level adds (a command, a field, another layout) is used only once the state is at that level. A new cluster starts
//! at the newest level. After an upgrade, an operator raises the level through the log when every member knows the
//! next one. Until then members with the previous build can take part, and every member can be downgraded to it.
//! Afterwards a build that does not know the level refuses to continue.
//!
//! History is only replayed, and never served. Every log begins at the first level, so `apply` keeps the rules of all
//! levels. But a node serves nothing below [`FLOOR`], and a leader raises a lower state before it does anything else.
//! So the levels below the floor are private to this crate, and other crates act as if they had never existed.
//!
//! Rules for changing a format: everything written by earlier levels stays readable for ever. A new command is a
//! new variant at the end, with a [declaration](crate::command::declaration). A new field of a job or worker is an
//! [extension](crate::jobs::extension).
//!
//! The result of applying a record, and what the state's hash covers, are formats as well: the old behaviour stays
//! until the state is at the new level. Members compare their hashes, and one that differs from the majority stops.

/// The level of an empty state.
pub(crate) const FIRST: u32 = 1;

/// Adds [`crate::access`]: tokens, the callers of clients' commands, the audit and the admission of workers. It also
/// adds the leader epochs of Kafka partitions, and stages that are settled again after a deep reorganization.
pub(crate) const ACCESS: u32 = 2;

/// Adds [extensions](crate::jobs::extension) of jobs and workers, [stored files](crate::files), reserved
/// [resources](crate::jobs::resources), timeouts of more than a day, jobs that a worker returns while it is not ready,
/// [shares](crate::market::fair_queueing) by the token's client, jobs that [wait for others](crate::jobs::dependencies), and
/// [waiting slots](crate::market::waiting_slots).
pub(crate) const EXTENSIONS: u32 = 3;

/// Adds stricter rules for [stored files](crate::files): shares that count the new file, outputs that waiting children
/// hold, and the list of outputs that only their workers have. A parent in the archive is known by what the submitting
/// node found there. It also adds [trusted workers](crate::trust), [checked batches](crate::trust::lots), more attempts
/// after a split vote, and a floor for [reputations](crate::workers::reputation).
pub(crate) const MARKET: u32 = 4;

/// Adds the [`Rule`]s, and [balances](crate::money::ledger).
pub(crate) const BILLS: u32 = 5;

/// Adds [`Rule::OwnersPrice`], [`Rule::UnfundedGiveWay`], the [books](crate::money::books), the renewal of tokens,
/// [invitations](crate::access::Invitation) for people, requirements of [CUDA](crate::jobs::cuda),
/// [replaced](crate::jobs::replaced) jobs, and [kept processes](crate::jobs::keep_warm).
pub(crate) const LEVEL_6: u32 = 6;

/// Adds clients that are [bound](crate::money::ledger::Binding) to their balances, [corrections](crate::money::books::repairs) of earnings,
/// the lists of [batches](crate::jobs::batches), maps of [calls](crate::jobs::calls), and the rules from [`Rule::SetTakesBack`] on.
pub(crate) const LEVEL_7: u32 = 7;

/// Adds the jobs of [`ciro run`](crate::jobs::project_run), jobs that are not resumable, [SSH](crate::jobs::ssh) into jobs,
/// the limits of [shares](crate::market::shares), preemptible jobs, and the rules from [`Rule::AnyVariable`] on.
pub(crate) const RUNS: u32 = 8;

/// Adds [sweeps](crate::jobs::project_run::sweep), idle timeouts, [metering](crate::money::metering) of GPU jobs by default,
/// the [GPUs that owners use](crate::workers::gpus), and the rules from [`Rule::HashedCodes`] on.
pub const LEVEL_9: u32 = 9;

/// The lowest level that this build serves: that of [`FLOOR_RELEASE`].
pub const FLOOR: u32 = RUNS;

/// The oldest release whose nodes and workers can take part in a cluster.
pub const FLOOR_RELEASE: &str = "0.7.0";

/// The newest level that this build knows.
pub const NEWEST: u32 = LEVEL_9;

/// The rules that hold from some level on. Code asks [`State::follows`](crate::State::follows) for them by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The [hourly part](crate::money::hourly) of a bid is charged for the time used.
    HourlyParts,
    /// Another worker repeats a metered job that has failed early, and the first attempt is free.
    RepeatEarlyFailures,
    /// An attempt without a report is paid only for its [known time](crate::money::known_time).
    KnownTime,
    /// Requests to [models](crate::jobs::models) have their [tokens](crate::money::model_tokens) counted, and rate a worker only if another
    /// one answers.
    WholeAnswers,
    /// A batch begins with [trials](crate::trust::lots::trials), no unchecked result completes a checked job, and a held job can
    /// always end.
    EarlyChecks,
    /// A child notes whether its parents' outputs were [trusted](crate::Job::is_result_trusted).
    TrustedInputs,
    /// A job has a short [history](crate::jobs::checkpoints::history) of checkpoints, and goes back in it only on evidence.
    CheckpointHistory,
    /// A new metered job [keeps the owner's price](crate::JobSpec::keeps_owners_price).
    OwnersPrice,
    /// Jobs that their balances cannot pay do not make the cluster refuse others.
    UnfundedGiveWay,
    /// The cluster keeps [books](crate::money::books), and a repeated credit is in the audit once.
    Books,
    /// If the list of tokens is full, the one that has ended first makes room.
    EndedTokensMakeRoom,
    /// Before a notice ends, the lots that only its deposit pays for end too, and bills go to the notice that ends last.
    CollectBeforeNotice,
    /// A reading of the [vault](crate::money::vault) is as old as its block.
    AgeOfBlock,
    /// Small charges wait, and a payout is cut to what has been charged.
    SmallChargesWait,
    /// A new job notes whether it is [from a known client](crate::JobSpec::is_from_known_client).
    KnownClients,
    /// A request that is too long for a context moves to a larger one, and the workers that refuse it are not rated.
    LargerContext,
    /// What jobs have reserved beyond the amount of a `balance set` is taken back when they release it.
    SetTakesBack,
    /// The books know the time that each [restore](crate::money::books::repairs) has lost.
    LostTimes,
    /// Refusals of the books write amounts in the cluster's currency.
    RefusalsInCurrency,
    /// While a transaction of the vault is under way, no debt is written off, and no unassigned money is paid out.
    PayoutsLandFirst,
    /// When a cluster is closed, the workers of people who were removed are not admitted.
    RemovedStayOut,
    /// Refusals of the books write 2.50 EUR, and not all decimals of the unit.
    RefusalsWithoutZeros,
    /// A job type that runs clients' code may accept every variable.
    AnyVariable,
    /// A checkpoint of any size may have [parts](crate::files), and a final one counts although its job was cancelled.
    SmallCheckpointParts,
    /// The time in which an attempt was disconnected does not make its result late, and an expired lease is told in
    /// words.
    OutageIsNotLate,
    /// A [binding](crate::money::ledger::Binding) without a `max_price` keeps the one that its client has.
    BindingKeepsPrice,
    /// The state's hash takes the code of a refusal, and not its text. So a text can change without a new level.
    HashedCodes,
    /// Each attempt of a run has a [last save](crate::jobs::project_run::last_save), and
    /// [unfetched](crate::jobs::project_run::unfetched) files stay.
    RunsKeepFiles,
    /// Stored files do not age while the cluster is stopped, or over a jump of its clock.
    FilesAgeWhileRunning,
    /// A job type that runs clients' code gets jobs only on a worker with a [sandbox](crate::jobs::sandbox).
    SandboxedCode,
    /// A disconnected attempt keeps its part of its client's [limit](crate::market::shares).
    BreaksKeepLimit,
}

impl Rule {
    pub(crate) fn level(self) -> u32 {
        match self {
            Self::HourlyParts | Self::RepeatEarlyFailures | Self::KnownTime => BILLS,
            Self::WholeAnswers => BILLS,
            Self::EarlyChecks | Self::TrustedInputs | Self::CheckpointHistory => BILLS,
            Self::OwnersPrice | Self::UnfundedGiveWay | Self::Books | Self::EndedTokensMakeRoom => LEVEL_6,
            Self::CollectBeforeNotice | Self::AgeOfBlock | Self::SmallChargesWait | Self::KnownClients => LEVEL_6,
            Self::LargerContext => LEVEL_6,
            Self::SetTakesBack | Self::LostTimes | Self::RefusalsInCurrency | Self::PayoutsLandFirst => LEVEL_7,
            Self::RemovedStayOut => LEVEL_7,
            Self::OutageIsNotLate => RUNS,
            Self::RefusalsWithoutZeros | Self::BindingKeepsPrice => RUNS,
            Self::AnyVariable | Self::SmallCheckpointParts => RUNS,
            Self::HashedCodes | Self::RunsKeepFiles | Self::FilesAgeWhileRunning => LEVEL_9,
            Self::SandboxedCode | Self::BreaksKeepLimit => LEVEL_9,
        }
    }
}

/// The error for a command of a later level than the cluster's. It is part of the hash of old logs, so it never changes.
pub fn needs(level: u32) -> String {
    format!("this needs feature level {level}: raise it after all nodes were upgraded")
}
