//! Messages on the wire: generated protobuf types, and their conversion to and from domain types.
//!
//! All decoded data is untrusted. Lengths are checked and nothing panics. Malformed messages decode to `None`; the
//! caller counts them and lowers the sender's score. Size limits are those of the lane or topic.

mod convert;
mod files;
mod mesh;
mod open_job;
mod resources;
pub mod wasm;

pub use convert::{
    capabilities_from_proto, capabilities_to_proto, digest, hourly_from_proto, hourly_to_proto, job_id,
    location_from_proto, location_to_proto, price_from_bytes, price_to_bytes, requirements_to_proto,
};
pub use files::{
    attachment_from_proto, attachment_to_proto, file_from_proto, file_to_proto, parent_output_from_proto,
    shared_from_proto, variable,
};
pub use mesh::{
    attempt_ref, bids_head, bids_tree, decode, encode, parse_attempt, pay_terms, payment, payment_of_attempt,
    pays_as_declared, ping, reach, refused, signed_bids, signed_result, token_limits, unit_from_proto, unit_to_proto,
};
pub use open_job::{disk_need, open_job};
pub use resources::{
    container_from_proto, container_to_proto, image_options_from_proto, resources_from_proto, resources_to_proto,
};

/// Generated from `proto/` by `proto/generator`, so building the programs needs no protobuf compiler.
#[allow(clippy::all, clippy::pedantic, missing_docs)]
pub mod proto {
    pub mod job {
        pub mod v1 {
            include!("../../proto/generated/ciro.job.v1.rs");
        }
    }
    pub mod kafka {
        pub mod v1 {
            include!("../../proto/generated/ciro.kafka.v1.rs");
        }
    }
    pub mod mesh {
        pub mod v1 {
            include!("../../proto/generated/ciro.mesh.v1.rs");
        }
    }
}

/// The code with which a worker refuses or returns a job while the server of its type is not ready.
pub const NOT_READY: &str = "not_ready";

/// The answers to a last save: its worker may delete it, or must keep it and ask again later.
pub const NEEDLESS: &str = "needless";
pub const KEPT: &str = "kept";

/// The reason in a `Stop` for attempts that failed, if another worker has completed their jobs since.
pub const COMPLETED_ELSEWHERE: &str = "completed_elsewhere";

/// The reason of a `Stop` for held results that were rejected, or could not be checked.
pub const RESULT_UNPAID: &str = "result_unpaid";

/// The reason in a `Stop` that tells a worker of a pause after failures in a row.
pub const KEEPS_FAILING: &str = "keeps_failing";

/// The feature of workers that say why they do not bid for a job.
pub const APPRAISE: &str = "appraise";

/// The features that workers of this build register with.
pub const FEATURES: [&str; 13] = [
    "logs",
    ciro_domain::workers::gpus::UTILIZATION_FEATURE,
    ciro_domain::jobs::sandbox::FEATURE,
    APPRAISE,
    ciro_domain::jobs::resources::FEATURE,
    ciro_domain::files::TREES,
    ciro_domain::jobs::container::IMAGE_OPTIONS,
    ciro_domain::jobs::checkpoints::FEATURE,
    ciro_domain::jobs::checkpoints::PARTS,
    ciro_domain::jobs::checkpoints::GRACE,
    ciro_domain::files::shared::FEATURE,
    ciro_domain::files::shared::URIS,
    ciro_domain::jobs::project_run::FEATURE,
];

/// Most jobs in one announcement. If there are more, those first in the queue are announced.
pub const ANNOUNCED_MAX: usize = 512;

/// Most attempts in one heartbeat: all running ones, of which there are never more, then as many as fit of those with
/// an undelivered report.
pub const RUNNING_MAX: usize = 1_024;

/// Items in one request on a worker stream.
pub const ITEMS_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use sha2::{Digest as _, Sha256};

    #[test]
    fn schemas_and_their_code_are_those_that_the_generator_checked() {
        let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
        let digests = std::fs::read_to_string(proto.join("generated/SHA256SUMS")).unwrap();
        assert_eq!(digests.lines().count(), 9, "three files for each schema");
        for (digest, file) in digests.lines().map(|line| line.split_once("  ").unwrap()) {
            let found = hex::encode(Sha256::digest(std::fs::read(proto.join(file)).unwrap()));
            assert_eq!(found, digest, "proto/{file} has changed: UPDATE_GOLDENFILES=1 scripts/test.sh proto");
        }
    }
}
