//! Decides whether an update may use a completed job for a new submission.
//!
//! Everything counts except time limits, prices, priority, retries and labels. A new option counts, unless it is listed
//! here.

use crate::JobSpec;
use crate::jobs::dependencies::INPUT_URI;
use crate::jobs::extension::JobExtension;

impl JobSpec {
    /// Whether the two differ only in what cannot change an output. Their names are not compared.
    pub fn gives_same_output(&self, other: &Self) -> bool {
        self.deciding_part() == other.deciding_part()
    }

    fn deciding_part(&self) -> impl PartialEq {
        let Self {
            kind,
            input,
            requirements,
            redundancy,
            callback_url,
            extensions,
            priority: _,
            max_price: _,
            price_escalation: _,
            policy: _,
            weights: _,
            client_address: _,
            settlement: _,
            deadline: _,
            timeout_secs: _,
            retry: _,
            tags: _,
        } = self;
        // The id of a parent stands for its output, whose digest is known only later.
        let content = (input.uri.as_deref() != Some(INPUT_URI)).then_some((input.sha256, input.size));
        let options: Vec<&JobExtension> = extensions.iter().filter(|extension| decides(extension)).collect();
        (kind, content, requirements, redundancy, callback_url, options)
    }
}

/// A shared file counts by its digest, wherever it comes from.
fn decides(extension: &JobExtension) -> bool {
    use JobExtension::{DisconnectGraceSecs, ExitIsFinal, MaxPriceFactor, Metered, SharedUris};
    let is_term =
        matches!(extension, DisconnectGraceSecs(_) | ExitIsFinal | MaxPriceFactor(_) | Metered | SharedUris(_));
    extension.is_in_fingerprint() && !is_term
}
