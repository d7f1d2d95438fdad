//! The forms in which a record is sent.
//!
//! If the broker refuses a record, a smaller form is sent, see [`RecordForm`]: without the output but with its digest,
//! then a stub that says why and what is missing, then the stub in the dead-letter topic. So no entry is silently
//! skipped, and no record blocks those after it.

/// How much of a record is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum RecordForm {
    #[default]
    Full,
    /// Without the bytes of the output or dead letter, which make the record large.
    WithoutOutput,
    /// Only the event's identity, and why the rest is missing.
    Stub(Refused),
    /// The stub, in the dead-letter topic, because its own topic refuses the stub as well.
    DeadLetter(Refused),
    /// Nothing is sent: Kafka refuses the record in every form and topic.
    Skipped,
}

/// Why the broker did not take a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused {
    /// Stable, for programs.
    pub code: &'static str,
    pub message: String,
}
