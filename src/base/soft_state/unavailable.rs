//! Job types for which a worker does not bid at the moment. They are sent with heartbeats, and never enter the log.

use ciro_domain::JobSpec;
use prost::Message;

use super::progress::printable;
use crate::wire::proto::mesh::v1 as proto;

/// Limit for the encoded types in one heartbeat.
const BYTES_MAX: usize = 4 << 10;

/// Most bytes of a detail, which has a cause and its fix.
const DETAIL_MAX: usize = 320;

const IMAGE_GPUS: &str = "image:gpu";
const WITH_GPUS: &str = ":gpu";
const MODEL: &str = "model:";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnavailableType {
    /// A job type, `model:` and a model, `image:gpu` for images with GPUs, or `image:` and a digest of one image's name,
    /// which may be private. With `:gpu` after that digest, it stands for the image's jobs that have a GPU.
    pub kind: String,
    /// Whether the worker has paused the type, after failures or for its owner. Otherwise its server is not ready.
    pub paused: bool,
    pub detail: String,
}

fn image_kind(name: &str) -> String {
    format!("image:{}", hex::encode(&ciro_domain::Digest::of(name.as_bytes()).0[..12]))
}

impl UnavailableType {
    pub fn kind_of_model(name: &str) -> String {
        format!("{MODEL}{name}")
    }

    pub fn is_of_model(&self, name: &str) -> bool {
        self.kind.strip_prefix(MODEL) == Some(name)
    }

    pub fn of_image_gpus(detail: String) -> Self {
        Self { kind: IMAGE_GPUS.to_owned(), paused: false, detail }
    }

    pub fn of_image(name: &str, detail: String) -> Self {
        Self { kind: image_kind(name), paused: false, detail }
    }

    pub fn of_image_with_gpus(name: &str, detail: String) -> Self {
        Self { kind: image_kind(name) + WITH_GPUS, paused: false, detail }
    }

    pub fn is_of_image_gpus(&self) -> bool {
        self.kind == IMAGE_GPUS
    }

    /// Whether it stands for a job with this image, which may be empty, and this many GPUs.
    pub fn covers_image(&self, image: &str, gpus: u32) -> bool {
        let kind = self.kind.strip_suffix(WITH_GPUS).filter(|_| gpus > 0).unwrap_or(&self.kind);
        !image.is_empty() && ((gpus > 0 && self.is_of_image_gpus()) || kind == image_kind(image))
    }

    pub fn covers(&self, spec: &JobSpec) -> bool {
        let gpus = spec.resources().map_or(0, |reserved| reserved.gpus);
        self.kind == spec.kind
            || spec.model().is_some_and(|it| self.is_of_model(&it.name))
            || spec.container().is_some_and(|it| self.covers_image(&it.image, gpus))
    }

    /// A stable code for programs.
    pub fn reason(&self) -> &'static str {
        if self.paused { "paused" } else { "not_ready" }
    }

    /// The reason and its detail, for people.
    pub fn describe(&self) -> String {
        format!("{}: {}", self.reason().replace('_', " "), self.detail)
    }

    /// As many of the types as fit into a heartbeat.
    pub fn to_proto(types: Vec<Self>) -> Vec<proto::UnavailableType> {
        let encode = |it: Self| proto::UnavailableType {
            r#type: it.kind,
            paused: it.paused,
            detail: printable(&it.detail, DETAIL_MAX),
        };
        fitting(types.into_iter().map(encode)).collect()
    }

    /// Leaves out what a worker has sent beyond the limits.
    pub(super) fn from_proto(types: Vec<proto::UnavailableType>) -> Vec<Self> {
        let decode = |it: proto::UnavailableType| Self {
            kind: it.r#type,
            paused: it.paused,
            detail: printable(&it.detail, DETAIL_MAX),
        };
        fitting(types.into_iter()).map(decode).collect()
    }
}

fn fitting(types: impl Iterator<Item = proto::UnavailableType>) -> impl Iterator<Item = proto::UnavailableType> {
    let mut bytes = 0;
    types.take_while(move |it| {
        // Tag and length take at most 3 bytes.
        bytes += it.encoded_len() + 3;
        bytes <= BYTES_MAX
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_can_not_send_much_or_unprintable_text() {
        let sent = proto::UnavailableType { r#type: "a".to_owned(), paused: false, detail: "\u{1b}x".repeat(500) };
        let heard = UnavailableType::from_proto(vec![sent; 50]);
        assert_eq!(heard.len(), 4);
        assert!(heard[0].describe().starts_with("not ready: x x") && heard[0].detail.len() <= DETAIL_MAX, "{heard:?}");
    }
}
