//! Marks the jobs of a prepaid token, so that its client's [balance](ciro_domain::money::ledger) pays for them.

use ciro_domain::access::ClientId;
use ciro_domain::{JobSpec, Price};
use ciro_submission::SubmissionLimits;
use ciro_submission::settlement::Defaults;

use super::Authorized;
use crate::Api;
use crate::problem::{Code, Problem};

/// The terms of a caller whose token is prepaid.
#[derive(Clone, Copy)]
pub struct Prepaid {
    client: ClientId,
    /// The token's, or else the cluster's.
    max_price: Option<Price>,
}

impl Prepaid {
    pub fn of(api: &Api, caller: &Authorized) -> Option<Self> {
        let token = caller.token.as_ref()?;
        let terms = caller.premises.terms.prepaid?;
        let usual = api.limits().submission_limits.settlement.and_then(|defaults| defaults.max_price);
        Some(Self { client: ClientId::of(&token.client), max_price: terms.max_price.or(usual) })
    }

    /// The rules for a caller's submissions. A prepaid job gets no escrow by default.
    pub fn limits(prepaid: Option<Self>, api: &Api) -> SubmissionLimits {
        let limits = api.limits().submission_limits;
        let without_escrow = |defaults| Defaults { policy: None, ..defaults };
        if prepaid.is_some() {
            SubmissionLimits { settlement: limits.settlement.map(without_escrow), ..limits }
        } else {
            limits
        }
    }

    /// # Errors
    ///
    /// The job asks for an escrow, or nothing gives it a `max_price`.
    pub fn mark(self, spec: &mut JobSpec) -> Result<(), Problem> {
        if spec.settlement.is_some() {
            let detail = "a job of a prepaid token is paid from the balance, and cannot have a settlement of its own";
            return Err(Problem::new(Code::InvalidField, detail)
                .field("settlement")
                .hint("Omit it, or set it to none."));
        }
        if spec.max_price.or(self.max_price).is_none() {
            let detail = "a job of a prepaid token needs a max_price, so that one bid cannot empty the balance";
            let hint = "Set it, or use a token that was created with --max-price.";
            return Err(Problem::new(Code::MissingField, detail).field("max_price").hint(hint));
        }
        spec.make_prepaid(self.client, self.max_price);
        Ok(())
    }
}
