//! Conversions between protobuf messages and domain types.

use bytes::Bytes;
use ciro_domain::jobs::extension::WorkerExtension;
use ciro_domain::jobs::job::Requirements;
use ciro_domain::jobs::models::{ModelDetails, ModelTerms, Models};
use ciro_domain::money::metering::HourlyPrices;
use ciro_domain::money::model_tokens::TokenPrices;
use ciro_domain::workers::gpus::OwnersGpus;
use ciro_domain::workers::worker::{Capabilities, Location, Tee};
use ciro_domain::{Digest, JobId, Price, Timestamp};

use super::files::{accepted_from_proto, accepted_to_proto};
use super::proto::job::v1 as proto;

/// Longest text and longest list in a worker's registration.
const TEXT_MAX: usize = 256;
const LIST_MAX: usize = 64;

/// Largest sum of all names in a worker's registration, in bytes. Anyone can register, and every node stores the
/// registrations of thousands of workers.
const NAMES_MAX: usize = 8 << 10;

/// A job id from its 16 bytes.
pub fn job_id(bytes: &[u8]) -> Option<JobId> {
    bytes.try_into().ok().map(JobId)
}

/// A digest from its 32 bytes.
pub fn digest(bytes: &[u8]) -> Option<Digest> {
    bytes.try_into().ok().map(Digest)
}

/// Encodes a price as big-endian bytes without leading zeros.
pub fn price_to_bytes(price: Price) -> Bytes {
    let all = price.0.to_be_bytes();
    let zeros = price.0.leading_zeros() as usize / 8;
    Bytes::copy_from_slice(&all[zeros..])
}

pub fn price_from_bytes(bytes: &[u8]) -> Option<Price> {
    let mut all = [0u8; 16];
    let start = all.len().checked_sub(bytes.len())?;
    all[start..].copy_from_slice(bytes);
    Some(Price(u128::from_be_bytes(all)))
}

pub fn hourly_to_proto(from: HourlyPrices) -> proto::HourlyPrices {
    let [per_gpu, per_cpu, per_memory_gb] = [from.per_gpu, from.per_cpu, from.per_memory_gb].map(price_to_bytes);
    proto::HourlyPrices { per_gpu, per_cpu, per_memory_gb }
}

pub fn hourly_from_proto(from: &proto::HourlyPrices) -> Option<HourlyPrices> {
    Some(HourlyPrices {
        per_gpu: price_from_bytes(&from.per_gpu)?,
        per_cpu: price_from_bytes(&from.per_cpu)?,
        per_memory_gb: price_from_bytes(&from.per_memory_gb)?,
    })
}

/// The requirements that workers get. Preferred regions are left out: only the leader needs them, and they can be
/// large.
pub fn requirements_to_proto(from: &Requirements) -> proto::Requirements {
    proto::Requirements {
        min_cpu_cores: from.min_cpu_cores,
        min_ram_mb: from.min_ram_mb,
        min_gpu_memory_mb: from.min_gpu_memory_mb,
        required_frameworks: from.required_frameworks.clone(),
        preferred_regions: vec![],
        max_network_latency_ms: from.max_network_latency_ms,
        max_worker_load_permille: from.max_worker_load_permille,
        min_reputation: from.min_reputation,
    }
}

pub fn capabilities_to_proto(from: &Capabilities) -> proto::Capabilities {
    let tee = match from.tee {
        Tee::None => proto::Tee::None,
        Tee::Cpu => proto::Tee::Cpu,
        Tee::Full => proto::Tee::Full,
    };
    proto::Capabilities {
        cpu_cores: from.cpu_cores,
        ram_mb: from.ram_mb,
        gpu_count: from.gpu_count,
        gpu_model: from.gpu_model.clone(),
        gpu_memory_mb: from.gpu_memory_mb,
        storage_gb: from.storage_gb,
        network_bandwidth_mbps: from.network_bandwidth_mbps,
        job_types: from.job_types.clone(),
        frameworks: from.frameworks.clone(),
        accelerators: from.accelerators.clone(),
        max_parallel_jobs: from.max_parallel_jobs,
        cuda_compute_capability: from.cuda_compute_capability.clone(),
        tee: tee.into(),
        input_schemes: from.input_schemes.clone(),
        payout_address: from.payout_address.map(|address| address.to_string()).unwrap_or_default(),
        features: from.features().to_vec(),
        accepted_inputs: from.accepted_inputs().iter().map(accepted_to_proto).collect(),
        waiting_slots: from.waiting_slots(),
        models: from.models().names.clone(),
        http_types: from.models().types.clone(),
        model_terms: from.model_details().iter().flat_map(|it| &it.terms).map(model_terms_to_proto).collect(),
        has_responses: from.model_details().is_some_and(|it| it.has_responses),
        cuda_version: from.cuda_version().map(|version| version.to_string()).unwrap_or_default(),
        owners_gpus: from.owners_gpus().map_or(0, |gpus| gpus.count),
        owners_gpus_since_ms: from.owners_gpus().map_or(0, |gpus| gpus.since.0),
        client_code_types: from.client_code_types().to_vec(),
        name: from.name().unwrap_or_default().to_owned(),
        hourly_prices: from.hourly_prices().map(hourly_to_proto),
    }
}

/// # Errors
///
/// Names the field that is too long and its limit, or reports that the address is invalid.
pub fn capabilities_from_proto(from: proto::Capabilities) -> Result<Capabilities, String> {
    let tee = match from.tee() {
        proto::Tee::None => Tee::None,
        proto::Tee::Cpu => Tee::Cpu,
        proto::Tee::Full => Tee::Full,
    };
    let texts = [&from.gpu_model, &from.cuda_compute_capability];
    let lists = [&from.job_types, &from.frameworks, &from.accelerators, &from.input_schemes, &from.features];
    let sane = texts.iter().all(|text| text.len() <= TEXT_MAX) && lists.iter().all(|list| sane_list(list));
    if !sane {
        return Err(format!(
            "the capabilities have a name of more than {TEXT_MAX} bytes, or a list of more than {LIST_MAX} names"
        ));
    }
    let accepted = from
        .accepted_inputs
        .iter()
        .flat_map(|of| of.env.iter().chain(&of.secrets).chain(&of.images).chain([&of.r#type]));
    let names: usize = lists
        .into_iter()
        .flatten()
        .chain(accepted)
        .chain(&from.models)
        .chain(&from.http_types)
        .chain(&from.client_code_types)
        .map(|name| name.len() + size_of::<String>())
        .sum();
    if names > NAMES_MAX {
        return Err(format!("the names in the capabilities have {names} bytes, the limit is {NAMES_MAX}"));
    }
    let payout_address = match from.payout_address.as_str() {
        "" => None,
        address => Some(address.parse().map_err(|_| "payout_address is not an account".to_owned())?),
    };
    let features = Some(from.features).filter(|features| !features.is_empty()).map(WorkerExtension::Features);
    let accepted: Vec<_> = from.accepted_inputs.into_iter().map(accepted_from_proto).collect();
    let accepted = (!accepted.is_empty()).then_some(WorkerExtension::AcceptedInputs(accepted));
    let waiting = (from.waiting_slots > 0).then_some(WorkerExtension::WaitingSlots(from.waiting_slots));
    let code = Some(from.client_code_types).filter(|types| !types.is_empty()).map(WorkerExtension::RunsClientCode);
    let cuda = from.cuda_version.parse().ok().map(WorkerExtension::CudaVersion);
    let name = (!from.name.is_empty()).then_some(WorkerExtension::Name(from.name));
    let hourly = from.hourly_prices.as_ref().and_then(hourly_from_proto).map(WorkerExtension::HourlyPrices);
    let terms = from.model_terms.iter().take(from.models.len()).map(model_terms_from_proto).collect::<Option<_>>();
    let terms = terms.ok_or("a price for tokens is too large")?;
    let details = ModelDetails { has_responses: from.has_responses, terms }.into_extension();
    let models = Models { names: from.models, types: from.http_types }.into_extension();
    let of_owner = OwnersGpus { count: from.owners_gpus, since: Timestamp(from.owners_gpus_since_ms) };
    let of_owner = (of_owner.count > 0).then_some(WorkerExtension::OwnersGpus(of_owner));
    let extensions = [features, accepted, waiting, name, hourly, models, details, code, cuda, of_owner];
    Ok(Capabilities {
        cpu_cores: from.cpu_cores,
        ram_mb: from.ram_mb,
        gpu_count: from.gpu_count,
        gpu_model: from.gpu_model,
        gpu_memory_mb: from.gpu_memory_mb,
        storage_gb: from.storage_gb,
        network_bandwidth_mbps: from.network_bandwidth_mbps,
        job_types: from.job_types,
        frameworks: from.frameworks,
        accelerators: from.accelerators,
        max_parallel_jobs: from.max_parallel_jobs,
        cuda_compute_capability: from.cuda_compute_capability,
        tee,
        input_schemes: from.input_schemes,
        payout_address,
        extensions: extensions.into_iter().flatten().collect(),
    })
}

fn model_terms_to_proto(from: &ModelTerms) -> proto::ModelTerms {
    proto::ModelTerms { context_length: from.context_length, prices: from.prices.map(token_prices_to_proto) }
}

pub(super) fn token_prices_to_proto(from: TokenPrices) -> proto::TokenPrices {
    proto::TokenPrices { input: price_to_bytes(from.input), output: price_to_bytes(from.output) }
}

fn model_terms_from_proto(from: &proto::ModelTerms) -> Option<ModelTerms> {
    let prices = match &from.prices {
        Some(it) => Some(TokenPrices { input: price_from_bytes(&it.input)?, output: price_from_bytes(&it.output)? }),
        None => None,
    };
    Some(ModelTerms { context_length: from.context_length, prices })
}

fn sane_list(list: &[String]) -> bool {
    list.len() <= LIST_MAX && list.iter().all(|text| text.len() <= TEXT_MAX)
}

pub fn location_to_proto(from: &Location) -> proto::Location {
    proto::Location {
        region: from.region.clone(),
        country: from.country.clone(),
        latitude_e6: from.latitude_e6,
        longitude_e6: from.longitude_e6,
    }
}

/// `None` if a coordinate or text is out of range.
pub fn location_from_proto(from: proto::Location) -> Option<Location> {
    let on_earth = from.latitude_e6.is_none_or(|degrees| degrees.unsigned_abs() <= 90_000_000)
        && from.longitude_e6.is_none_or(|degrees| degrees.unsigned_abs() <= 180_000_000);
    let sane = from.region.len() <= TEXT_MAX && from.country.len() <= TEXT_MAX;
    (on_earth && sane).then_some(Location {
        region: from.region,
        country: from.country,
        latitude_e6: from.latitude_e6,
        longitude_e6: from.longitude_e6,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn prices_survive_the_wire(amount: u128) {
            prop_assert_eq!(price_from_bytes(&price_to_bytes(Price(amount))), Some(Price(amount)));
        }
    }

    #[test]
    fn a_price_has_one_encoding_and_a_limit() {
        assert!(price_to_bytes(Price(0)).is_empty());
        assert_eq!(price_to_bytes(Price(256)).as_ref(), [1, 0]);
        assert_eq!(price_from_bytes(&[1; 17]), None);
    }

    #[test]
    fn absurd_capabilities_do_not_decode() {
        let many = proto::Capabilities { job_types: vec!["x".to_owned(); LIST_MAX + 1], ..Default::default() };
        assert!(capabilities_from_proto(many).is_err());
        let long = proto::Capabilities { gpu_model: "x".repeat(TEXT_MAX + 1), ..Default::default() };
        assert!(capabilities_from_proto(long).is_err());
    }

    #[test]
    fn a_worker_may_run_many_types_and_not_fill_every_list() {
        let names = |bytes| vec!["x".repeat(bytes); LIST_MAX];
        let busy = proto::Capabilities { job_types: names(64), frameworks: names(8), ..Default::default() };
        assert!(capabilities_from_proto(busy).is_ok());
        let greedy = proto::Capabilities { frameworks: names(TEXT_MAX), ..Default::default() };
        let refused = capabilities_from_proto(greedy).unwrap_err();
        assert!(refused.contains("the limit is 8192"), "{refused}");
    }

    #[test]
    fn where_a_worker_is_paid_survives_the_wire_and_must_be_an_account() {
        let paid = Capabilities { payout_address: "0xabc".parse().ok(), ..Capabilities::default() };
        assert_eq!(capabilities_from_proto(capabilities_to_proto(&paid)), Ok(paid));
        let none = capabilities_from_proto(proto::Capabilities::default());
        assert_eq!(none.map(|capabilities| capabilities.payout_address), Ok(None));
        for text in ["abc", "0x", "0xg", &format!("0x{}", "f".repeat(64))] {
            let wrong = proto::Capabilities { payout_address: text.to_owned(), ..Default::default() };
            assert!(capabilities_from_proto(wrong).is_err(), "{text}");
        }
    }

    #[test]
    fn a_place_off_the_map_does_not_decode() {
        let place = proto::Location { latitude_e6: Some(90_000_001), ..Default::default() };
        assert!(location_from_proto(place).is_none());
    }
}
