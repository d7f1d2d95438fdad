//! The limits of the store. Those of the leader count, so a node that is configured differently says so.

use std::time::Duration;

use ciro_domain::files::{FileCommand, Quotas};

use super::{Error, Files};

/// How long a node leads before its shorter `files.keep_secs` removes files. Meanwhile `/health` shows the difference.
const SHORTER_KEEP_AFTER: Duration = Duration::from_secs(3_600);

impl Files {
    pub(super) async fn set_quotas(&self, leading_for: Duration) -> Result<(), Error> {
        let (old, stored) = self.0.client.read(|state| (state.files().quotas(), state.files().usage().files));
        let new = next_quotas(old, self.configured_quotas(), stored > 0, leading_for);
        if new != old {
            self.commit(FileCommand::SetQuotas(new)).await?;
            tracing::info!(?old, ?new, "the limits of files have changed to those of this node");
        }
        Ok(())
    }

    fn configured_quotas(&self) -> Quotas {
        let (configured, usual) = (self.0.options.quotas, Quotas::default().total_bytes);
        match configured.total_bytes {
            0 if self.0.bucket.is_some() => Quotas { total_bytes: usual, ..configured },
            0 => Quotas { total_bytes: usual.min(self.0.disk.total_bytes / 4), ..configured },
            _ => configured,
        }
    }

    /// The first limit that this node has configured differently from the one in force.
    pub(super) fn differing_limit(&self) -> Option<String> {
        let own = self.0.options.quotas;
        let used = self.0.client.read(|state| (!state.is_below_floor()).then(|| state.files().quotas()))?;
        let limits = [
            ("keep_secs", own.keep_ms / 1_000, used.keep_ms / 1_000),
            ("max_file_mb", own.file_bytes >> 20, used.file_bytes >> 20),
            ("max_files", own.files, used.files),
            ("store_mb", own.total_bytes >> 20, used.total_bytes >> 20),
        ];
        // Only `store_mb` can be 0, and then it follows the volume.
        let (key, own, used) = limits.into_iter().find(|(_, own, used)| own != used && *own != 0)?;
        Some(format!("files.{key} is {own} on this node, but the cluster uses {used}"))
    }
}

fn next_quotas(old: Quotas, configured: Quotas, has_files: bool, leading_for: Duration) -> Quotas {
    let must_wait = has_files && leading_for < SHORTER_KEEP_AFTER;
    Quotas { keep_ms: if must_wait { configured.keep_ms.max(old.keep_ms) } else { configured.keep_ms }, ..configured }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shorter_time_for_existing_files_waits() {
        let keep = |keep_ms| Quotas { keep_ms, ..Quotas::default() };
        let next = |configured, has_files, leading_for| next_quotas(keep(50), keep(configured), has_files, leading_for);
        assert_eq!(next(10, true, SHORTER_KEEP_AFTER / 2), keep(50));
        assert_eq!(next(10, true, SHORTER_KEEP_AFTER), keep(10));
        assert_eq!(next(10, false, Duration::ZERO), keep(10));
        assert_eq!(next(90, true, Duration::ZERO), keep(90));
    }
}
