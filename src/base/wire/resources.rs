//! Conversions of a job's reserved resources and its container.

use ciro_domain::JobSpec;
use ciro_domain::jobs::container::{Container, ImageOptions};
use ciro_domain::jobs::resources::Resources;

use super::proto::job::v1 as proto;

pub fn resources_to_proto(spec: &JobSpec) -> Option<proto::Resources> {
    let Resources { millicpus, ram_mb, gpus } = spec.resources()?;
    Some(proto::Resources { millicpus, ram_mb, gpus, gpu_model: spec.gpu_model().unwrap_or_default().to_owned() })
}

pub fn resources_from_proto(from: &proto::Resources) -> Resources {
    Resources { millicpus: from.millicpus, ram_mb: from.ram_mb, gpus: from.gpus }
}

pub fn container_to_proto(spec: &JobSpec) -> Option<proto::Container> {
    let Container { image, args, workdir, outputs } = spec.container()?.clone();
    let ImageOptions { image_defaults, entrypoint } = spec.image_options().cloned().unwrap_or_default();
    Some(proto::Container { image, args, workdir, outputs, image_defaults, entrypoint })
}

pub fn image_options_from_proto(from: &proto::Container) -> ImageOptions {
    ImageOptions { image_defaults: from.image_defaults, entrypoint: from.entrypoint.clone() }
}

/// `None` if a field is beyond its limits.
pub fn container_from_proto(from: proto::Container) -> Option<Container> {
    let proto::Container { image, args, workdir, outputs, .. } = from;
    Some(Container { image, args, workdir, outputs }).filter(|container| container.invalid_field().is_none())
}
