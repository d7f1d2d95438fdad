//! Sets the limits of [shares](crate::market::shares), and refuses the jobs and awards that would pass them.

use std::sync::Arc;

use super::Applier;
use crate::access::{AccessError, ClientId, TOKENS_MAX};
use crate::basics::feature_level::Rule;
use crate::command::Rejection;
use crate::jobs::job::Source;
use crate::jobs::resources::Resources;
use crate::market::shares::{Limit, ShareCommand};
use crate::{Job, JobSpec};

impl Applier<'_> {
    pub(super) fn change_shares(&mut self, command: &ShareCommand) -> Result<bool, AccessError> {
        let mut rules = self.state.share_rules().clone();
        match command {
            ShareCommand::Set { .. } if !self.state.requires_tokens() => {
                let why = "a limit needs a cluster that requires tokens, since jobs without a token have no limit";
                return Err(AccessError::ShareRefused(why.to_owned()));
            }
            ShareCommand::Set { client: None, limit } => rules.default = limit.or(rules.default),
            ShareCommand::Set { client: Some(name), limit } => {
                self.ensure_client(name).map_err(AccessError::ShareRefused)?;
                let (_, own) = rules.own.entry(ClientId::of(name)).or_insert((name.clone(), *limit));
                *own = limit.or(*own);
            }
            ShareCommand::Unset { client: None } => rules.default = Limit::default(),
            ShareCommand::Unset { client: Some(name) } => {
                if rules.own.remove(&ClientId::of(name)).is_none() {
                    self.ensure_client(name).map_err(AccessError::ShareRefused)?;
                }
            }
            ShareCommand::SetPublic(is_public) => rules.is_public = *is_public,
        }
        if rules.own.len() > TOKENS_MAX {
            return Err(AccessError::ListFull { limit: TOKENS_MAX as u64 });
        }
        let is_changed = rules != *self.state.share_rules();
        self.state.access.shares = Arc::new(rules);
        Ok(is_changed)
    }

    /// Fails for a job that is above its client's limit by itself.
    pub(super) fn check_claim(&self, source: Source, spec: &JobSpec) -> Result<(), Rejection> {
        let Some((claim, passed)) = self.passed_limit(source, spec, Resources::default()) else { return Ok(()) };
        let needs = if passed.gpus.is_some() { Resources { gpus: claim.gpus, ..Resources::default() } } else { claim };
        Err(Rejection::AboveLimit(format!("the job needs {needs}, and its client has a limit of {passed}")))
    }

    /// Fails for an award that the client's limit has no room for.
    pub(super) fn check_holding(&self, job: &Job) -> Result<(), Rejection> {
        if !self.state.share_rules().has_limits() {
            return Ok(());
        }
        let holding = self.state.holding(self.state.claimant(job));
        let counts_breaks = self.state.follows(Rule::BreaksKeepLimit) && job.attempt_to_replace().is_none();
        let held = if counts_breaks { holding.ordinary.plus(holding.disconnected) } else { holding.ordinary };
        let Some((_, passed)) = self.passed_limit(job.source, &job.spec, held) else { return Ok(()) };
        Err(Rejection::AboveLimit(format!("the client's jobs use its limit of {passed}")))
    }

    fn passed_limit(&self, source: Source, spec: &JobSpec, held: Resources) -> Option<(Resources, Limit)> {
        let claim = spec.claim().filter(|_| !spec.is_preemptible())?;
        let passed = self.state.limit_for(source).passed_by(held, claim);
        (!passed.is_none()).then_some((claim, passed))
    }
}
