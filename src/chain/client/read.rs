//! Read requests to the contract and its payment token.

use ciro_domain::WorkerId;
use ciro_domain::basics::felt::{Felt, U256};
use ciro_domain::money::currency::Currency;
use starknet_core::types::{BlockId, FunctionCall, StarknetError};
use starknet_providers::{Provider as _, ProviderError};

use super::NOW;
use super::convert::{all_from_starknet, from_starknet, to_starknet};
use super::errors;
use crate::decode::{Details, Reader, Spec};
use crate::selectors::{self, Name};
use crate::{ContractVersion, Error, Handle, Token};

/// The maximum number of jobs in one request.
const DETAILS_MAX: usize = 100;

/// The generation that this project's contract reports, and the prefix that all its generations have.
const OURS: &[u8] = b"ciro-3";
const FAMILY: &[u8] = b"ciro-";

/// The contract's `Settings`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub token: Felt,
    pub fee_recipient: Felt,
    pub fee_bps: u16,
    pub min_payment: U256,
    pub paused: bool,
}

impl Handle {
    /// The highest epoch that this account has used in the contract.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn epoch(&self) -> Result<u64, Error> {
        self.ask(selectors::GET_EPOCH, &[self.options().account], |felts| felts.number()).await
    }

    /// The specification of a job that others submitted. The contract stores none for jobs that coordinators
    /// registered.
    ///
    /// # Errors
    ///
    /// [`Error::Reverted`] for an unknown job. [`Error::Down`] and the like.
    pub async fn spec_of(&self, job: U256) -> Result<Spec, Error> {
        self.ask(selectors::GET_JOB_SPEC, &[job.low.into(), job.high.into()], |felts| felts.spec()).await
    }

    /// The contract's details of jobs, in the given order. See [`Details::created_at`] for unknown jobs.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn details(&self, jobs: &[U256]) -> Result<Vec<Details>, Error> {
        let mut all = vec![];
        for jobs in jobs.chunks(DETAILS_MAX) {
            let ids = jobs.iter().flat_map(|job| [Felt::from(job.low), Felt::from(job.high)]);
            let length = Felt::from(u64::try_from(jobs.len()).unwrap_or(u64::MAX));
            let calldata: Vec<Felt> = [length].into_iter().chain(ids).collect();
            let found = self
                .ask(selectors::GET_JOB_DETAILS_MANY, &calldata, |felts| felts.array(|felt| felt.details()))
                .await?;
            if found.len() != jobs.len() {
                return Err(odd(selectors::GET_JOB_DETAILS_MANY));
            }
            all.extend(found);
        }
        Ok(all)
    }

    /// The amount that was paid for a job, before the contract's fee was deducted.
    ///
    /// # Errors
    ///
    /// [`Error::Reverted`] for an unknown job. [`Error::Down`] and the like.
    pub async fn paid(&self, job: U256) -> Result<U256, Error> {
        self.ask(selectors::GET_PAID, &[job.low.into(), job.high.into()], |felts| felts.u256()).await
    }

    /// The address to which the contract pays a worker; 0 if the worker is not registered there.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn payee_of(&self, worker: WorkerId) -> Result<Felt, Error> {
        self.ask(selectors::GET_WORKER_ADDRESS, &[crate::worker_felt(worker)], |felts| felts.felt()).await
    }

    /// The amount that coordinators may still charge a client.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn charge_limit(&self, client: Felt) -> Result<U256, Error> {
        self.ask(selectors::GET_CHARGE_LIMIT, &[client], |felts| felts.u256()).await
    }

    /// The total amount in escrow.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn escrow(&self) -> Result<U256, Error> {
        self.ask(selectors::TOTAL_ESCROW, &[], |felts| felts.u256()).await
    }

    /// The balance of an account in a token.
    ///
    /// # Errors
    ///
    /// [`Error::Unfit`]: the token does not exist. [`Error::Down`] and the like.
    pub async fn balance(&self, token: Felt, of: Felt) -> Result<U256, Error> {
        self.ask_at(token, selectors::BALANCE_OF, &[of], |felts| felts.u256()).await
    }

    /// The amount of an account's tokens that `spender` may take.
    ///
    /// # Errors
    ///
    /// Like [`Self::balance`].
    pub async fn allowance(&self, token: Felt, of: Felt, spender: Felt) -> Result<U256, Error> {
        self.ask_at(token, selectors::ALLOWANCE, &[of, spender], |felts| felts.u256()).await
    }

    /// This node's balance of a token, and the amount that the contract may take.
    ///
    /// # Errors
    ///
    /// [`Error::Unfit`]: the token does not exist. [`Error::Down`] and the like.
    pub async fn payment_token(&self, token: Felt) -> Result<Token, Error> {
        let (account, contract) = (self.options().account, self.options().contract);
        let balance = self.balance(token, account).await?;
        let allowance = self.allowance(token, account, contract).await?;
        Ok(Token { balance, allowance })
    }

    /// The symbol and decimals of a token. `None` if it has none that amounts can be written with.
    ///
    /// # Errors
    ///
    /// [`Error::Down`] and the like.
    pub async fn currency(&self, token: Felt) -> Result<Option<Currency>, Error> {
        let symbol = self.ask_at(token, selectors::SYMBOL, &[], |felts| felts.symbol()).await;
        let decimals = self.ask_at(token, selectors::DECIMALS, &[], |felts| felts.number()?.try_into().ok()).await;
        match (symbol, decimals) {
            (Ok(symbol), Ok(decimals)) => Ok(Currency::new(&symbol, decimals)),
            (Err(error), _) | (_, Err(error)) if error.is_retryable() => Err(error),
            _ => Ok(None),
        }
    }

    pub(super) async fn settings(&self) -> Result<Settings, Error> {
        self.ask(selectors::GET_SETTINGS, &[], |felts| {
            Some(Settings {
                token: felts.felt()?,
                fee_recipient: felts.felt()?,
                fee_bps: felts.number()?.try_into().ok()?,
                min_payment: felts.u256()?,
                paused: felts.flag()?,
            })
        })
        .await
    }

    pub(super) async fn is_coordinator(&self) -> Result<bool, Error> {
        self.ask(selectors::IS_COORDINATOR, &[self.options().account], |felts| felts.flag()).await
    }

    /// Determines the contract's version from its answers.
    ///
    /// This project's contract reports its generation. The widely deployed class does not, but has a function that
    /// returns a job's state, which reverts for every existing job. A contract with neither function is no Job Manager.
    pub(super) async fn find_generation(&self) -> Result<ContractVersion, Error> {
        match self.call(self.options().contract, selectors::GET_GENERATION, &[]).await {
            Ok(felts) if is_ours(felts.first())? => return Ok(ContractVersion::Full),
            Ok(_) | Err(ReadRefusal::NoFunction | ReadRefusal::Reverted(_)) => {}
            Err(other) => return Err(other.into_error(self.options().contract)),
        }
        match self.call(self.options().contract, selectors::GET_JOB_STATE, &[Felt::from(1u64), Felt::ZERO]).await {
            Ok(_) | Err(ReadRefusal::Reverted(_)) => Ok(ContractVersion::SubmissionOnly),
            Err(other) => Err(other.into_error(self.options().contract)),
        }
    }

    /// Whether the contract refuses a job above its client's charge limit. The class of earlier releases has the same
    /// generation, and charges the coordinator. It is known by a function that it lacks.
    pub(super) async fn enforces_charge_limit(&self) -> Result<bool, Error> {
        match self.call(self.options().contract, selectors::GET_PENDING_ADMIN, &[]).await {
            Ok(_) => Ok(true),
            Err(ReadRefusal::NoFunction) => Ok(false),
            Err(other) => Err(other.into_error(self.options().contract)),
        }
    }

    /// Whether the account accepts a signature of the configured key. `None` without a key.
    pub(super) async fn key_fits(&self) -> Result<Option<bool>, Error> {
        if self.0.client.key.is_none() {
            return Ok(None);
        }
        // An arbitrary hash, which must not be that of a transaction or message. This one is too short to be a digest.
        let hash = Felt::from(0x6369_726f_u64);
        let mut calldata = vec![hash, Felt::from(2u64)];
        calldata.extend(self.sign(hash)?.into_iter().map(from_starknet));
        match self.call(self.options().account, selectors::IS_VALID_SIGNATURE, &calldata).await {
            Ok(felts) => {
                // Newer accounts answer `VALID`, older ones true.
                Ok(Some(felts.first().is_some_and(|said| said.text() == b"VALID" || *said == Felt::from(1u64))))
            }
            Err(ReadRefusal::Reverted(_)) => Ok(Some(false)),
            Err(other) => Err(other.into_error(self.options().account)),
        }
    }

    async fn ask<T>(
        &self,
        name: Name,
        calldata: &[Felt],
        read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.ask_at(self.options().contract, name, calldata, read).await
    }

    async fn ask_at<T>(
        &self,
        at: Felt,
        name: Name,
        calldata: &[Felt],
        read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.ask_in(NOW, at, name, calldata, read).await
    }

    pub(super) async fn ask_in<T>(
        &self,
        block: BlockId,
        at: Felt,
        name: Name,
        calldata: &[Felt],
        read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        let felts = self.call_in(block, at, name, calldata).await.map_err(|refusal| refusal.into_error(at))?;
        let mut reader = Reader(&felts);
        let value = read(&mut reader).ok_or_else(|| odd(name))?;
        reader.end(value).ok_or_else(|| odd(name))
    }

    async fn call(&self, at: Felt, name: Name, calldata: &[Felt]) -> Result<Vec<Felt>, ReadRefusal> {
        self.call_in(NOW, at, name, calldata).await
    }

    async fn call_in(&self, block: BlockId, at: Felt, name: Name, calldata: &[Felt]) -> Result<Vec<Felt>, ReadRefusal> {
        let call = FunctionCall {
            contract_address: to_starknet(at),
            entry_point_selector: to_starknet(name.felt()),
            calldata: calldata.iter().copied().map(to_starknet).collect(),
        };
        let answer = self.provider().call(call, block).await.map_err(ReadRefusal::of)?;
        Ok(all_from_starknet(&answer))
    }
}

/// Why a contract did not answer a request.
#[derive(Debug)]
enum ReadRefusal {
    NoContract,
    NoFunction,
    Reverted(String),
    Failed(Error),
}

impl ReadRefusal {
    fn of(error: ProviderError) -> Self {
        match error {
            ProviderError::StarknetError(StarknetError::ContractNotFound) => Self::NoContract,
            ProviderError::StarknetError(StarknetError::EntrypointNotFound) => Self::NoFunction,
            error => match errors::asking(error) {
                Error::Reverted { code } if code == "entrypoint_not_found" => Self::NoFunction,
                Error::Reverted { code } => Self::Reverted(code),
                other => Self::Failed(other),
            },
        }
    }

    fn into_error(self, at: Felt) -> Error {
        match self {
            Self::NoContract => Error::Unfit(format!("there is no contract at {at}")),
            Self::NoFunction => Error::Unfit(format!(
                "the contract at {at} does not have this function: check blockchain.job_manager_address"
            )),
            Self::Reverted(code) => Error::Reverted { code },
            Self::Failed(error) => error,
        }
    }
}

/// Whether the reported generation is the supported one.
///
/// # Errors
///
/// [`Error::Unfit`]: another generation of this project's contract. It must not be mistaken for the class that only
/// takes submissions: payments would go into escrow there and never be paid out.
fn is_ours(name: Option<&Felt>) -> Result<bool, Error> {
    let name = name.map(Felt::text).unwrap_or_default();
    if name == OURS || !name.starts_with(FAMILY) {
        return Ok(name == OURS);
    }
    let shown = String::from_utf8_lossy;
    Err(Error::Unfit(format!(
        "the contract has generation {}, but this build supports {}: use a matching build, or deploy a new contract \
         (`blockchain deploy`)",
        shown(name),
        shown(OURS)
    )))
}

fn odd(name: Name) -> Error {
    Error::Unfit(format!("the contract's answer to {} has an unexpected format", name.felt()))
}

/// Converts an error. `missing` replaces one that says that the contract does not exist.
pub(super) fn unless_missing(error: ProviderError, missing: impl FnOnce() -> Error) -> Error {
    match error {
        ProviderError::StarknetError(StarknetError::ContractNotFound) => missing(),
        error => errors::asking(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_generation_is_not_mistaken_for_a_contract_that_only_takes_submissions() {
        let named = |name: &[u8]| is_ours(Felt::short(name).as_ref());
        assert!(matches!((named(OURS), named(b"theirs"), is_ours(None)), (Ok(true), Ok(false), Ok(false))));
        for other in [b"ciro-2", b"ciro-4"] {
            let told = named(other).unwrap_err().to_string();
            assert!(told.contains("generation ciro-"), "{told}");
        }
    }
}
