//! The Starknet client. What is sent and when is decided in `leader`.
//!
//! A [`Handle`] is a node's access to the Job Manager and the [`vault`]. It checks the chain at intervals, on leader and
//! followers alike, and provides the result as a [`View`]. The leader's duties use it to sign, send and look up
//! transactions, and to read the contract and its events. The encoding of calls ([`calls`]) and the calculation of fees
//! ([`fees`]) are pure.
//!
//! Invariants
//!
//! * The hash of a transaction is computed here, from what is signed, before it is sent. The same transaction always
//!   has the same hash and signature.
//! * Every request has a deadline. Without an answer of the chain's node, an outcome is unknown and never counts as
//!   failed.
//! * Requests go only to endpoints of the configured chain, or if none is configured, of the chain that answered first.
//! * Answers are bounded in bytes and items before they are stored, and cannot crash the process.
//! * Credentials, the private key and its password are used only for requests, signatures and the keystore. No error,
//!   log line, view or `Debug` output contains them.
//!
//! Deliberately absent: the choice of calls and nonces, the time of sending, and retries. The leader decides them, and
//! they are replicated. Without the feature `chain`, only the descriptive types remain.

mod activity;
pub mod calls;
mod connection;
#[cfg_attr(not(feature = "chain"), allow(dead_code, reason = "without a client nothing is asked"))]
mod decode;
mod error;
#[cfg_attr(not(feature = "chain"), allow(dead_code, reason = "without a client nothing is asked"))]
mod events;
pub mod fees;
#[cfg_attr(not(feature = "chain"), allow(dead_code, reason = "without a client nothing is asked"))]
pub mod gas;
mod options;
#[cfg_attr(not(feature = "chain"), allow(dead_code, reason = "without a client nothing is asked"))]
mod selectors;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg_attr(not(feature = "chain"), allow(dead_code, reason = "without a client nothing is asked"))]
pub mod vault;

#[cfg(feature = "chain")]
mod client;

use std::sync::Arc;

use parking_lot::RwLock;

pub use calls::{Share, worker_felt};
pub use connection::{Account, Contract, GasPrices, State, Token, View};
pub use decode::{Details, JobStatus, Reference, Spec};
pub use error::{Error, EstimateError, RejectedTransaction, RejectionKind, SendError};
pub use events::{Event, EventKind};
pub use fees::Estimate;
pub use options::{ContractVersion, Options, Password, Rpc, Signer, Timing, VaultOptions};

#[cfg(feature = "chain")]
pub use client::{deploy, keys};

pub use ciro_base::secret::Secret;
use ciro_base::telemetry::alarms::{Alarm, Alarms};

/// A node's access to the chain. Cheap to clone.
#[derive(Clone)]
pub struct Handle(Arc<Shared>);

struct Shared {
    options: Options,
    /// The result of the last check, without alarms.
    view: RwLock<View>,
    alarms: Alarms,
    activity: activity::Activity,
    #[cfg(feature = "chain")]
    client: client::Client,
}

impl Handle {
    /// The result of the last check, with the current alarms of this node's duties.
    pub fn view(&self) -> View {
        let view = self.0.view.read().clone();
        View { alarms: self.0.alarms.all(), ..view }
    }

    /// The minimum payment for a job in the contract, according to the last check; `None` if unknown.
    pub fn min_payment(&self) -> Option<u128> {
        let view = self.0.view.read();
        let least = view.contract.as_ref()?.min_payment?;
        Some(if least.high == 0 { least.low } else { u128::MAX })
    }

    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// The place where a duty reports what blocks it. The report is removed when the duty ends.
    pub fn alarm(&self, duty: &'static str) -> Alarm {
        self.0.alarms.for_duty(duty)
    }
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("contract", &self.0.options.contract).finish_non_exhaustive()
    }
}
