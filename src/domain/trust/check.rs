//! Checked jobs: what the client asks for, how far the check is, and the job that checks a result.
//!
//! A *check* is a job of the same client that only trusted workers run. It repeats the checked job, or it is a *judge*:
//! another command, which gets the claimed output and prints `right` or `wrong`. [`super::lots`] decides which results
//! are checked.
//!
//! Invariants
//!
//! * A checked job has no redundancy, and a check is never checked.
//! * A stranger's result is *held*: it is a vote of its attempt, and becomes the job's outcome only when its lot
//!   passes.

use serde::{Deserialize, Serialize};

use super::lots::{BatchId, LOT_MAX, LotId};
use crate::basics::feature_level::MARKET;
use crate::basics::ids::{Digest, JobId, Price, WorkerId};
use crate::files::{Attachment, FileKey, FileRef};
use crate::jobs::extension::{Extension, JobExtension, Origin};
use crate::jobs::job::{EXIT_CODE_PREFIX, Job, JobError, JobSpec, Outcome, Retry};

/// The name under which a judge finds the claimed output among its files.
pub const CLAIMED: &str = "claimed";

/// The error of the jobs of a batch in which two trusted attempts gave different outputs.
pub const NOT_REPEATABLE: &str = "not_repeatable";

/// The feature of strangers that take no checked jobs.
pub const NO_CHECKED_JOBS: &str = "no_checked_jobs";

/// The error of a judge that printed neither `right` nor `wrong`.
pub const NO_VERDICT: &str = "no_verdict";

/// With a sample of n, a cheat gets at most about 0.38 / n of wrong results through. In thousandths.
const SAMPLE_FACTOR: u32 = 380;

/// How a client wants the results of strangers checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The mean share of wrong results that may get through. With 0, every result is checked.
    pub max_wrong_permille: u32,
    /// Checks for each thousand jobs.
    pub budget_permille: u32,
    /// How long a lot takes further jobs.
    pub hold_secs: u32,
    pub judge: Option<Judge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Judge {
    Type(String),
    /// The arguments of a second container of the job's image.
    Args(Vec<String>),
}

impl Default for Check {
    fn default() -> Self {
        Self { max_wrong_permille: 10, budget_permille: 150, hold_secs: 3_600, judge: None }
    }
}

impl Check {
    pub fn covers_every_result(&self) -> bool {
        self.max_wrong_permille == 0
    }

    pub fn lot_max(&self) -> u32 {
        if self.covers_every_result() { 1 } else { LOT_MAX }
    }

    pub fn sample_size(&self) -> u32 {
        if self.covers_every_result() { 1 } else { SAMPLE_FACTOR.div_ceil(self.max_wrong_permille) }
    }

    /// Whether trusted workers must be able to run the jobs themselves. If a judge sees every result, they need only
    /// the judge: a CPU can verify a proof that took a GPU to make.
    pub fn needs_trusted_attempts(&self) -> bool {
        self.judge.is_none() || !self.covers_every_result()
    }

    pub(crate) fn text_bytes(&self) -> usize {
        match &self.judge {
            Some(Judge::Args(args)) => args.iter().map(|arg| arg.len() + size_of::<[u64; 3]>()).sum(),
            Some(Judge::Type(_)) | None => 0,
        }
    }
}

/// How far the check of a job is. Only `apply` writes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checking {
    pub batch: BatchId,
    /// The lot of the last award, if that went to a stranger.
    pub lot: Option<LotId>,
    /// Attempts that strangers have wasted. They do not count as failures of the job.
    pub wasted: u32,
    /// No stranger gets another attempt.
    pub needs_trusted: bool,
    /// The workers whose results were rejected.
    pub rejected: Vec<WorkerId>,
    /// Set when a held result is delivered.
    pub report: Option<LotReport>,
}

/// The checks of the lot in which a result was delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LotReport {
    /// False if the results were delivered unchecked, because the batch is not repeatable.
    pub has_passed: bool,
    pub results: u32,
    /// The results that checks have confirmed.
    pub sample: u32,
    pub checkers: Vec<WorkerId>,
    /// The price of all checks of the lot.
    pub cost: Price,
    /// The check of this very result, if it was in the sample.
    pub check: Option<JobId>,
}

/// Marks a job as the check of another job's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckOf {
    pub job: JobId,
    pub lot: LotId,
    /// The held output, if this check is a judge.
    pub claimed: Option<FileRef>,
    /// The worker whose check this one repeats.
    pub repeats: Option<WorkerId>,
}

/// Whether a judge's output says `right` or `wrong`. Nothing else is accepted, since it could carry the held output.
pub fn verdict(output: &[u8]) -> Option<bool> {
    match output {
        b"right" | b"right\n" | b"right\r\n" => Some(true),
        b"wrong" | b"wrong\n" | b"wrong\r\n" => Some(false),
        _ => None,
    }
}

impl JobSpec {
    /// Does nothing unless the job is checked.
    pub(crate) fn change_checking(&mut self, change: impl FnOnce(&mut Checking)) {
        let found = self.extensions.iter_mut().find(|extension| matches!(extension, JobExtension::Checking(_)));
        if let Some(JobExtension::Checking(checking)) = found {
            change(checking);
        }
    }

    pub fn is_judge(&self) -> bool {
        self.check_of().is_some_and(|of| of.claimed.is_some())
    }

    /// The held output that a judge gets. Clients must not see its digest, from which a short output can be guessed.
    pub fn claimed(&self) -> Option<Attachment> {
        Some(Attachment { file: self.check_of()?.claimed?, name: CLAIMED.to_owned(), unpack: false })
    }

    /// The job that checks a result of this one. `of.claimed` is dropped unless it is a judge.
    pub(crate) fn for_check(&self, of: CheckOf) -> Self {
        use JobExtension::{Check, Checking, DeliversUnchecked, ExitIsFinal, Stages, TrustedAttempts};
        let judge = self.check().and_then(|check| check.judge.as_ref());
        let mut spec =
            Self { tags: vec![], callback_url: None, deadline: None, price_escalation: None, ..self.clone() };
        spec.retry.max_attempts = spec.retry.max_attempts.max(Retry::default().max_attempts);
        // The name stays, because the program can read it.
        spec.remove_extensions(|extension| {
            matches!(extension, ExitIsFinal | Check(_) | Checking(_) | TrustedAttempts(_))
        });
        spec.remove_extensions(|extension| matches!(extension, DeliversUnchecked | Stages(_)) || extension.is_of_map());
        // What `apply` has noted of the job's attempts is not about those of the check. The rules of released levels
        // stay.
        spec.remove_extensions(|extension| extension.origin() == Origin::Apply && extension.level() > MARKET);
        spec.set_extension(JobExtension::CheckOf(CheckOf { claimed: judge.and(of.claimed), ..of }.into()));
        spec.require_trusted();
        if let Some(judge) = judge {
            spec.become_judge(judge);
        }
        spec
    }

    fn become_judge(&mut self, judge: &Judge) {
        use JobExtension as E;
        match judge {
            Judge::Args(args) => {
                let container = self.container().map(|container| container.judge(args));
                self.set_extension(E::Container(container.unwrap_or_default().into()));
            }
            Judge::Type(kind) => {
                self.kind.clone_from(kind);
                self.requirements = Default::default();
                self.remove_extensions(|it| {
                    matches!(it, E::Container(_) | E::Resources(_) | E::GpuModel(_) | E::Cuda(_))
                });
                self.remove_extensions(|it| matches!(it, E::ImageOptions(_) | E::SecretNames(_) | E::SecretsFile(_)));
            }
        }
    }
}

impl Job {
    /// The lot that the job belongs to while a stranger runs it, and while that result is held.
    pub fn lot(&self) -> Option<LotId> {
        self.spec.checking()?.lot.filter(|_| !self.state.is_final() && !self.attempts.is_empty())
    }

    /// The result that waits for the check of its lot.
    pub fn held_result(&self) -> Option<&Outcome> {
        self.lot().and(self.attempts.first()?.output())
    }

    /// How far the check is, as the API and the history name it. `None` unless the job is checked.
    pub fn check_state(&self) -> Option<&'static str> {
        Some(match &self.spec.checking()?.report {
            Some(report) if report.has_passed => "passed",
            Some(_) => "unchecked",
            None if self.outcome.is_some() => "trusted",
            None if self.held_result().is_some() => "held",
            None => "no_result",
        })
    }

    /// Whether the log and the progress of an attempt could reveal a result that is not paid for.
    pub fn hides_attempt(&self, attempt: u32) -> bool {
        let is_accepted = self.outcome.as_ref().is_some_and(|outcome| outcome.attempt == attempt);
        self.spec.is_judge() || (self.spec.checking().is_some() && !is_accepted && !self.was_trusted(attempt))
    }

    /// The error as the client may see it. Its detail has the end of the log, of which a hidden attempt keeps only the
    /// exit code.
    pub(crate) fn visible_error(&self, attempt: u32, error: JobError) -> JobError {
        if !self.hides_attempt(attempt) {
            return error;
        }
        let detail = match error.exit_code() {
            Some(code) => format!("{EXIT_CODE_PREFIX}{code}"),
            None if error.code == NO_VERDICT => "a judge must print right or wrong, and nothing else".to_owned(),
            None => String::new(),
        };
        JobError { detail, ..error }
    }

    /// Where a large output of the job's current attempt is stored.
    pub fn output_key(&self, sha256: Digest) -> FileKey {
        let key = FileKey::of(self.source, sha256);
        if self.lot().is_some() { key.held() } else { key }
    }
}

impl Outcome {
    pub(crate) fn file(&self) -> FileRef {
        FileRef { sha256: self.output_sha256, size: self.output_size }
    }
}
