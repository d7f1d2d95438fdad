//! Who pays for the settlement of a job, and whether its submitter may spend that money.
//!
//! The cluster's account pays, unless the job names another account as its client and the cluster charges clients.

use ciro_domain::JobSpec;
use ciro_domain::access::Accounts;
use ciro_domain::basics::felt::Felt;

use super::{ErrorKind, FieldError};

/// Checks a job of somebody who may spend the cluster's money if `spend`, and charge these accounts. `cluster` is the
/// cluster's own account; without it, the cluster counts as the payer.
///
/// # Errors
///
/// The job would spend other money.
pub fn check(spec: &JobSpec, cluster: Option<Felt>, spend: bool, accounts: &Accounts) -> Result<(), FieldError> {
    if spec.settlement.is_none() {
        return Ok(());
    }
    let refused = |fault, field, detail| Err(FieldError { fault, field, detail, hint: None });
    match charged(spec, cluster) {
        Some(client) if accounts.has(client) => Ok(()),
        Some(client) => {
            let detail = format!("client_address must be an account that the caller may charge, not {client}");
            refused(ErrorKind::NotYourAccount, "client_address", detail)
        }
        None if spend => Ok(()),
        None => {
            let detail = "settlement needs the right spend, because the cluster would pay for it".to_owned();
            refused(ErrorKind::MayNotSpend, "settlement", detail)
        }
    }
}

/// The error for a prepaid token that asks for work which no balance pays for.
pub fn not_prepaid() -> FieldError {
    let detail = "a prepaid token can retry only prepaid jobs".to_owned();
    FieldError { fault: ErrorKind::MayNotSpend, field: "prepaid", detail, hint: Some("Submit it as a new job.") }
}

/// The account that is charged instead of the cluster's.
fn charged(spec: &JobSpec, cluster: Option<Felt>) -> Option<&str> {
    let client = spec.client_address.as_deref()?;
    let is_other = client.parse::<Felt>().is_ok_and(|account| cluster.is_some_and(|cluster| cluster != account));
    is_other.then_some(client)
}

#[cfg(test)]
mod tests {
    use ciro_domain::money::chain::{Confirmation, Policy, SettlementTerms};
    use ciro_domain::testing::fixtures;

    use super::*;

    #[test]
    fn a_settled_job_spends_only_money_that_its_submitter_may_spend() {
        const TERMS: SettlementTerms =
            SettlementTerms { policy: Policy::SettleLater, confirmation: Confirmation::AcceptedL2 };
        let job = |client: Option<&str>| JobSpec {
            settlement: Some(TERMS),
            client_address: client.map(Into::into),
            ..fixtures::spec()
        };
        let (none, any, listed) = (Accounts::None, Accounts::Any, Accounts::Listed(vec!["0x0Bb".into()]));
        let cluster = Some(Felt::from(0xaa_u64));
        let fault = |job: &JobSpec, spend, accounts: &Accounts| {
            check(job, cluster, spend, accounts).err().map(|error| error.fault)
        };
        for by_cluster in [job(None), job(Some("0xaa"))] {
            assert_eq!(fault(&by_cluster, true, &none), None);
            assert_eq!(fault(&by_cluster, false, &any), Some(ErrorKind::MayNotSpend), "any account but the cluster's");
        }
        let by_client = job(Some("0xbb"));
        assert_eq!((fault(&by_client, false, &listed), fault(&by_client, false, &any)), (None, None));
        assert_eq!(fault(&by_client, true, &none), Some(ErrorKind::NotYourAccount));
        assert_eq!(fault(&job(Some("0xcc")), true, &listed), Some(ErrorKind::NotYourAccount));
        assert!(check(&by_client, None, false, &any).is_err(), "the cluster may be the payer");
        let unsettled = JobSpec { settlement: None, ..by_client };
        assert_eq!(fault(&unsettled, false, &none), None, "nobody pays");
    }
}
