//! Whose money the jobs of a caller may spend.

use std::sync::Arc;

use ciro_domain::access::{Accounts, Right, Token};
use ciro_domain::basics::felt::Felt;
use ciro_domain::jobs::job::Source;
use ciro_domain::{Job, JobSpec};
use ciro_submission::{FieldError, payment};

use super::{Authorized, Prepaid};
use crate::Api;

/// A caller whose token says whose money its jobs may spend.
#[derive(Clone)]
pub struct Payer {
    token: Arc<Token>,
    /// The cluster's account on chain.
    cluster: Option<Felt>,
    is_prepaid: bool,
}

impl Payer {
    /// `None`: everything is allowed, because no token is required, or because the caller uses the node's socket.
    pub fn of(api: &Api, caller: &Authorized) -> Option<Self> {
        let token = caller.token.clone()?;
        let cluster = api.context.chain.as_ref().map(|chain| chain.options().account);
        let is_prepaid = Prepaid::of(api, caller).is_some();
        caller.premises.terms.is_token_required.then_some(Self { token, cluster, is_prepaid })
    }

    /// # Errors
    ///
    /// The caller may not spend the money that the new job would cost.
    pub fn check(&self, spec: &JobSpec) -> Result<(), FieldError> {
        payment::check(spec, self.cluster, self.may_spend(), &self.token.accounts)
    }

    /// Checks a job that is to be retried. The account that it charges was checked when the job was submitted. Jobs
    /// from the contract are paid already.
    ///
    /// # Errors
    ///
    /// The cluster pays for the job, and the caller may not spend its money. Or the caller's token is prepaid, and the job
    /// is not.
    pub fn check_retry(&self, job: &Job) -> Result<(), FieldError> {
        if self.is_prepaid && job.spec.prepaid_by().is_none() {
            return Err(payment::not_prepaid());
        }
        if job.source == Source::Chain {
            return Ok(());
        }
        payment::check(&job.spec, self.cluster, self.may_spend(), &Accounts::Any)
    }

    fn may_spend(&self) -> bool {
        self.token.rights.has(Right::Spend)
    }
}
