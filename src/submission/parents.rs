//! Validation of the jobs that a job waits for, and of the outputs that it gets from them.

use std::collections::BTreeSet;

use ciro_domain::Digest;
use ciro_domain::JobId;
use ciro_domain::jobs::dependencies::INPUT_URI;
use ciro_domain::jobs::dependencies::{OutputsOf, PARENTS_MAX};
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::Input;

use super::{AttachmentDto, FieldError, Submission, invalid};

/// A message to a worker has at most 1 MiB, and other fields too.
const ASSIGNMENT_BYTES: usize = 900 << 10;

impl Submission {
    /// Replaces each name of a parent for which `id_of` has an id. A job can so name one whose id the client does not
    /// know yet.
    #[must_use]
    pub fn with_parent_ids(mut self, id_of: impl Fn(&str) -> Option<JobId>) -> Self {
        let in_files = self.files.iter_mut().flatten().flat_map(|file| {
            let AttachmentDto { output_of, outputs_of, .. } = file;
            output_of.iter_mut().chain(outputs_of.iter_mut().flatten())
        });
        for name in
            self.after.iter_mut().flatten().chain(in_files).chain(&mut self.input_of).chain(&mut self.starts_from)
        {
            if let Some(id) = id_of(name) {
                *name = id.to_string();
            }
        }
        self
    }
}

/// The job of the Kafka record that `key:KEY` names by its idempotency key.
pub(super) fn id_of_record(name: &str) -> Option<JobId> {
    name.strip_prefix("key:").map(|key| JobId::from_key("kafka", key))
}

pub(super) fn extensions(submission: &Submission) -> Result<Vec<JobExtension>, FieldError> {
    let outputs = submission.files.iter().flatten().filter_map(|file| outputs_of(file).transpose());
    let input = ids("input_of", &submission.input_of)?.into_iter().map(|parent| Ok(OutputsOf::input(parent)));
    let mut outputs: Box<[OutputsOf]> = outputs.chain(input).collect::<Result<_, _>>()?;
    outputs.sort_by(|a, b| a.name.cmp(&b.name));
    let of_outputs: Vec<JobId> = outputs.iter().flat_map(|of| of.jobs.iter().copied()).collect();
    if of_outputs.len() > PARENTS_MAX {
        return Err(invalid(
            "files",
            format!("files must have at most {PARENTS_MAX} outputs: reduce them in two steps"),
        ));
    }
    let earlier_run = ids("starts_from", &submission.starts_from)?.first().copied();
    let parents: BTreeSet<JobId> =
        ids("after", submission.after.iter().flatten())?.into_iter().chain(of_outputs).chain(earlier_run).collect();
    if parents.len() > PARENTS_MAX {
        return Err(invalid("after", format!("after and files together must name at most {PARENTS_MAX} jobs")));
    }
    let after = (!parents.is_empty()).then(|| JobExtension::After(parents.into_iter().collect()));
    let outputs = (!outputs.is_empty()).then_some(JobExtension::OutputsOf(outputs));
    let allowed = (submission.allow_failed_parents == Some(true)).then_some(JobExtension::AllowsFailedParents);
    Ok([after, outputs, allowed, earlier_run.map(JobExtension::StartsFrom)].into_iter().flatten().collect())
}

/// The input of a job with `input_of`, until its parent has completed.
pub(super) fn awaited_input() -> Input {
    Input { sha256: Digest::of(b""), size: 0, uri: Some(INPUT_URI.into()) }
}

/// Fails if the payload and the list of outputs do not fit into one message to a worker.
pub(super) fn check_size(extensions: &[JobExtension], payload: Option<&[u8]>) -> Result<(), FieldError> {
    let outputs = extensions.iter().find(|extension| matches!(extension, JobExtension::OutputsOf(_)));
    if outputs.is_none_or(|outputs| outputs.client_bytes() + payload.map_or(0, <[u8]>::len) <= ASSIGNMENT_BYTES) {
        return Ok(());
    }
    Err(invalid(
        "files",
        "files has too many outputs for this payload: shorten their name, or upload the payload".to_owned(),
    ))
}

/// `None` for an uploaded file.
fn outputs_of(file: &AttachmentDto) -> Result<Option<OutputsOf>, FieldError> {
    let is_upload = file.sha256.is_some() || file.size.is_some() || file.unpack;
    let (jobs, is_directory) = match (&file.output_of, &file.outputs_of) {
        (None, None) => return Ok(None),
        (Some(job), None) if !is_upload => (ids("files.output_of", [job])?, false),
        (None, Some(jobs)) if !is_upload => (ids("files.outputs_of", jobs)?, true),
        _ => {
            let rule = "either sha256 and size, or output_of, or outputs_of";
            return Err(invalid("files", format!("each item of files must have {rule}")));
        }
    };
    Ok(Some(OutputsOf { name: file.name.clone(), jobs, is_directory }))
}

fn ids<'a>(field: &'static str, names: impl IntoIterator<Item = &'a String>) -> Result<Box<[JobId]>, FieldError> {
    let rule = "ids of jobs; in a batch also #N for its earlier item N, in Kafka key:KEY for an earlier record";
    names
        .into_iter()
        .map(|name| name.parse().map_err(|_| invalid(field, format!("{field} must have {rule}"))))
        .collect()
}

#[cfg(test)]
mod tests {
    use ciro_domain::JobSpec;

    use super::*;

    const FIRST: JobId = JobId([1; 16]);
    const SECOND: JobId = JobId([2; 16]);

    fn check(fields: &str) -> Result<JobSpec, &'static str> {
        let text = format!(r#"{{"type": "sum", "payload": "", {fields}}}"#);
        let id_of = |name: &str| [("#0", FIRST), ("#1", SECOND)].into_iter().find(|it| it.0 == name).map(|it| it.1);
        let submission = Submission::from_json(text.as_bytes()).unwrap().with_parent_ids(id_of);
        submission.check(0).map(|checked| checked.spec).map_err(|error| error.field)
    }

    #[test]
    fn outputs_keep_their_order_and_their_jobs_become_parents() {
        let spec = check(r##""files": [{"name": "b", "outputsOf": ["#1", "#0"]}, {"name": "a", "output_of": "#1"}]"##)
            .unwrap();
        assert_eq!(spec.parents(), [FIRST, SECOND]);
        assert_eq!(spec.output_parents().collect::<Vec<_>>(), [SECOND, SECOND, FIRST]);
        assert!(spec.attachments().is_empty());
        assert_eq!(check(r#""after": []"#).unwrap().extensions.len(), 0);
    }

    #[test]
    fn wrong_names_and_mixed_forms_are_refused() {
        let too_many = vec![r##""#0""##; PARENTS_MAX + 1].join(",");
        let (most, long) = (&too_many[5..], "n".repeat(255));
        assert!(check(&format!(r#""files": [{{"name": "a", "outputs_of": [{most}]}}]"#)).is_ok());
        for (fields, field) in [
            (r##""after": ["#2"]"##, "after"),
            (r#""files": [{"name": "a", "output_of": "x"}]"#, "files.output_of"),
            (r##""files": [{"name": "a", "output_of": "#0", "size": 1}]"##, "files"),
            (r##""files": [{"name": "../a", "output_of": "#0"}]"##, "files"),
            (r##""files": [{"name": "a", "output_of": "#0"}, {"name": "a", "output_of": "#1"}]"##, "files"),
            (r#""files": [{"name": "a"}]"#, "files"),
            (&format!(r#""files": [{{"name": "a", "outputs_of": [{too_many}]}}]"#), "files"),
            (&format!(r#""files": [{{"name": "{long}", "outputs_of": [{most}]}}]"#), "files"),
        ] {
            assert_eq!(check(fields).err(), Some(field), "{fields}");
        }
    }
}
