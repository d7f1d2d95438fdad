//! Conversions of what a job brings besides its input: files and variables.

use bytes::Bytes;
use ciro_domain::Digest;
use ciro_domain::files::{AcceptedInputs, Attachment, FileRef, is_attachment_name};

use super::proto::job::v1 as proto;

pub fn file_to_proto(file: FileRef) -> proto::FileRef {
    proto::FileRef { sha256: Bytes::copy_from_slice(&file.sha256.0), size: file.size }
}

pub fn file_from_proto(file: &proto::FileRef) -> Option<FileRef> {
    Some(FileRef { sha256: Digest(file.sha256.as_ref().try_into().ok()?), size: file.size })
}

pub fn attachment_to_proto(from: &Attachment) -> proto::Attachment {
    proto::Attachment { name: from.name.clone(), file: Some(file_to_proto(from.file)), unpack: from.unpack }
}

/// `None` if it is malformed, or its name would lead out of a directory.
pub fn attachment_from_proto(from: proto::Attachment) -> Option<Attachment> {
    let file = file_from_proto(from.file.as_ref()?)?;
    Some(Attachment { name: from.name, file, unpack: from.unpack }).filter(Attachment::has_valid_name)
}

/// As [`attachment_from_proto`], but the name may have one directory in it.
pub fn parent_output_from_proto(from: proto::Attachment) -> Option<Attachment> {
    let file = file_from_proto(from.file.as_ref()?)?;
    from.name.splitn(2, '/').all(is_attachment_name).then_some(Attachment { name: from.name, file, unpack: false })
}

/// `None` unless the items are valid together.
pub fn shared_from_proto(from: Vec<proto::Attachment>) -> Option<Vec<Attachment>> {
    let item = |from: proto::Attachment| {
        Some(Attachment { file: file_from_proto(&from.file?)?, name: from.name, unpack: from.unpack })
    };
    from.into_iter().map(item).collect::<Option<Vec<_>>>().filter(|items| ciro_domain::files::shared::are_valid(items))
}

pub fn variable((name, value): (&String, &String)) -> proto::Variable {
    proto::Variable { name: name.clone(), value: value.clone() }
}

pub(super) fn accepted_to_proto(from: &AcceptedInputs) -> proto::AcceptedInputs {
    let AcceptedInputs { kind, attachments, env, secrets, images } = from.clone();
    proto::AcceptedInputs { r#type: kind, attachments, env, secrets, images }
}

pub(super) fn accepted_from_proto(from: proto::AcceptedInputs) -> AcceptedInputs {
    let proto::AcceptedInputs { r#type: kind, attachments, env, secrets, images } = from;
    AcceptedInputs { kind, attachments, env, secrets, images }
}
