//! The fingerprint of a submission: the SHA-256 of its normalised fields as JSON.
//!
//! Stored jobs keep their fingerprints, so names and order of the fields here never change. Extensions are left out
//! while there are none.

use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::{Input, Requirements, Retry};
use ciro_domain::market::price_limit::Escalation;
use ciro_domain::market::score::{Policy, Weights};
use ciro_domain::money::chain::SettlementTerms;
use ciro_domain::{Digest, Price, Timestamp};
use serde::Serialize;

use super::ValidSubmission;

#[derive(Serialize)]
struct Fields<'a> {
    kind: &'a str,
    input: &'a Input,
    priority: u8,
    max_price: Option<Price>,
    price_escalation: Option<Escalation>,
    deadline: Option<Timestamp>,
    timeout_secs: u32,
    requirements: &'a Requirements,
    policy: Policy,
    weights: Option<Weights>,
    retry: &'a Retry,
    redundancy: u8,
    tags: &'a [String],
    client_address: Option<&'a str>,
    callback_url: Option<&'a str>,
    settlement: Option<SettlementTerms>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extensions: Vec<&'a JobExtension>,
}

impl ValidSubmission {
    /// Digest of the normalised submission. Another submission with the same idempotency key but another fingerprint is
    /// a conflict. Configured defaults are not included, because a retry may reach a node with another configuration.
    pub fn fingerprint(&self) -> Digest {
        let spec = &self.spec;
        let fields = Fields {
            kind: &spec.kind,
            // The payload is included by its digest.
            input: &spec.input,
            priority: spec.priority,
            max_price: self.asked.max_price,
            price_escalation: spec.price_escalation,
            deadline: spec.deadline,
            timeout_secs: spec.timeout_secs,
            requirements: &spec.requirements,
            policy: spec.policy,
            weights: spec.weights,
            retry: &spec.retry,
            redundancy: spec.redundancy,
            tags: &spec.tags,
            client_address: spec.client_address.as_deref(),
            callback_url: spec.callback_url.as_deref(),
            settlement: self.asked.settlement,
            extensions: spec.extensions.iter().filter(|extension| extension.is_in_fingerprint()).collect(),
        };
        // Serialising a struct of plain fields can not fail.
        Digest::of(&serde_json::to_vec(&fields).unwrap_or_default())
    }
}
