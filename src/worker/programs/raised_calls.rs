//! Counts the calls of a Python function that have failed in a job's output.
//!
//! The output is an archive whose file `.ciro-results` is a JSON list, with the key `error` for each failed call. A
//! client chooses these bytes, so any other content counts as no failure.

use std::fs::File;
use std::io::{BufReader, Cursor, Read, Seek};

use ciro_base::tasks::Tasks;
use ciro_blobs::archive;
use ciro_blobs::blob_store::BlobStore;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::executor::AttemptResult;

const RESULTS: &str = ".ciro-results";

/// Clients refuse larger results by default.
const RESULTS_MAX: u64 = 256 << 20;

#[derive(Deserialize)]
struct Call {
    error: Option<IgnoredAny>,
}

pub(crate) async fn count(ended: &AttemptResult, blobs: &BlobStore) -> u32 {
    let counted = match ended {
        AttemptResult::Output { bytes, .. } => count_in(Cursor::new(bytes)),
        AttemptResult::StoredOnWorker { sha256, .. } => {
            let pin = blobs.pin(sha256);
            let count = move || count_in(File::open(pin.as_ref()?.path()).ok()?);
            Tasks::new().spawn_blocking(count).await.ok().flatten()
        }
        AttemptResult::Failed(_) | AttemptResult::Abandoned => None,
    };
    counted.unwrap_or(0)
}

fn count_in(output: impl Read + Seek) -> Option<u32> {
    let read = |file: &mut dyn Read| serde_json::from_reader::<_, Vec<Call>>(BufReader::new(file.take(RESULTS_MAX)));
    let calls = archive::read_file(output, RESULTS, read)?.ok()?;
    calls.iter().filter(|call| call.error.is_some()).count().try_into().ok()
}

#[cfg(test)]
mod tests {
    use ciro_blobs::archive::{Content, Entries};

    use super::*;

    fn packed(name: &str, results: &str) -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results");
        std::fs::write(&path, results).unwrap();
        let entries = Entries::from([".before", name].map(|name| (name.into(), Content::File(path.clone()))));
        let mut bytes = vec![];
        archive::pack(&entries, &mut bytes, u64::MAX).unwrap();
        bytes
    }

    #[test]
    fn only_the_errors_in_a_list_of_results_count() {
        let results = r#"[{"error": {"text": "a"}}, {"value": {"error": 1}}, {"error": "b"}, {"error": null}]"#;
        let whole = packed(RESULTS, results);
        assert_eq!(count_in(Cursor::new(&whole)), Some(2));
        for other in [packed("other", results), packed(RESULTS, "[{"), packed(RESULTS, &"[".repeat(100_000))] {
            assert_eq!(count_in(Cursor::new(other)), None);
        }
        for length in (0..whole.len()).step_by(37) {
            assert!(matches!(count_in(Cursor::new(&whole[..length])), None | Some(2)), "cut after {length} bytes");
        }
    }
}
