//! A worker's limits and prices, as its heartbeats tell them. Clients read them before they submit. They never enter the
//! log, and decide nothing: only a bid binds a worker.

use prost::Message;

use crate::wire::proto::mesh::v1::{TypeTerms, WorkerTerms};

/// Limit for the encoded types in one heartbeat.
const BYTES_MAX: usize = 2 << 10;

/// Most types of a worker.
const TYPES_MAX: usize = 64;

/// Leaves out the types beyond the limits. The rest is copied, since a slice would keep a whole message in memory.
pub fn bounded(terms: WorkerTerms) -> WorkerTerms {
    let mut types = Vec::new();
    let mut bytes = 0;
    for of_type in terms.types.into_iter().take(TYPES_MAX) {
        // Tag and length take at most 3 bytes.
        bytes += of_type.encoded_len() + 3;
        if bytes > BYTES_MAX {
            break;
        }
        types.push(TypeTerms { fixed_price: of_type.fixed_price.map(|price| price.to_vec().into()), ..of_type });
    }
    WorkerTerms { types, ..terms }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_cannot_make_a_node_keep_many_or_long_types() {
        let kept = |name: &str| {
            let types = vec![TypeTerms { r#type: name.to_owned(), ..TypeTerms::default() }; 1_000];
            bounded(WorkerTerms { types, ..WorkerTerms::default() }).types.len()
        };
        assert_eq!([kept(""), kept(&"x".repeat(500)), kept(&"x".repeat(5_000))], [TYPES_MAX, 4, 0]);
    }
}
