//! A job's attachments, as jobs and receipts show them.

use ciro_domain::JobSpec;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
#[schema(as = Attachment)]
pub struct AttachmentBody {
    name: String,
    sha256: String,
    /// In bytes.
    size: u64,
    unpack: bool,
}

pub fn attachments(spec: &JobSpec) -> Option<Vec<AttachmentBody>> {
    let all = spec.attachments().iter().map(|of| AttachmentBody {
        name: of.name.clone(),
        sha256: of.file.sha256.to_string(),
        size: of.file.size,
        unpack: of.unpack,
    });
    Some(all.collect::<Vec<_>>()).filter(|all| !all.is_empty())
}

pub fn secret_names(spec: &JobSpec) -> Option<Vec<String>> {
    Some(spec.secret_names().to_vec()).filter(|names| !names.is_empty())
}
