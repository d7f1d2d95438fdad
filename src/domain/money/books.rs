//! The books for people: a monthly [statement](statements) for each client, and what jobs paid from credit
//! [owe](payouts) to owners.
//!
//! The books only report, so no award or payment on chain depends on them. They begin when the cluster reaches the
//! level of [`Rule::Books`], and they never read a job that has ended.
//!
//! Invariants
//!
//! * A month's opening balance, plus its entries, minus its spending, is the opening balance of the next month. For the
//!   current month, it is the client's [unspent](State::unspent_total) total.
//! * Each amount that credit has paid is in the earnings of one payee, or in [`Books::unassigned`]. Earnings
//!   change otherwise only by a [correction](repairs).
//! * Old months are dropped by their number and not by their age, so a wrong clock drops at most one.
//!
//! [`Rule::Books`]: crate::basics::feature_level::Rule::Books

mod month;
pub mod payouts;
pub mod repairs;
pub mod statements;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use month::Month;

use self::payouts::{Earned, NewPayment, Payee, Payment, PaymentId};
use self::repairs::Repairs;
use self::statements::Sheet;
use crate::access::{ClientId, is_name};
use crate::basics::cow_map::Map;
use crate::money::currency::Currency;
use crate::{Digest, Price, State, Timestamp};

/// Longest note, in bytes.
pub const NOTE_MAX: usize = 200;

/// Workers take a price in one of these for a price on chain.
const CHAIN_TOKENS: [&str; 8] = ["STRK", "ETH", "WETH", "BTC", "WBTC", "USDC", "USDT", "DAI"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Books {
    pub(crate) head: Head,
    pub(crate) sheets: Map<(Month, ClientId), Sheet>,
    /// The names of clients that have lost a token, while they have a balance, a statement or unfinished jobs.
    pub(crate) names: Map<ClientId, Box<str>>,
    pub(crate) payees: Map<Payee, Earned>,
    pub(crate) payments: Map<PaymentId, Arc<Payment>>,
    pub(crate) repairs: Repairs,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub since: Option<Timestamp>,
    /// The months that have sheets, in ascending order.
    pub months: Vec<Month>,
    /// The sheets of this month and of earlier ones were dropped.
    pub dropped: Option<Month>,
    /// The number of entries in all sheets.
    pub entries: u64,
    pub unit: Option<Currency>,
    pub unassigned: Price,
    pub restored_from: Option<Timestamp>,
}

/// Commands of administrators. Each has an effect only once, however often it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BooksCommand {
    Credit(BalanceChange),
    /// Sets what is available plus what is reserved. What is reserved beyond the amount stays until it is released, and
    /// below the level of [`Rule::SetTakesBack`](crate::basics::feature_level::Rule::SetTakesBack) forever.
    Set(BalanceChange),
    RecordPayment(NewPayment),
    ReversePayment {
        id: PaymentId,
        note: Box<str>,
    },
    /// No stored amount is converted, so a unit that is set changes only with `relabel`.
    NameUnit {
        unit: Option<Currency>,
        relabel: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceChange {
    pub client: Box<str>,
    pub amount: Price,
    pub key: Digest,
    pub note: Box<str>,
}

pub fn is_note(text: &str) -> bool {
    text.len() <= NOTE_MAX && !text.contains(char::is_control)
}

pub fn is_chain_token(symbol: &str) -> bool {
    CHAIN_TOKENS.iter().any(|token| token.eq_ignore_ascii_case(symbol))
}

impl BooksCommand {
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_valid = match self {
            Self::Credit(it) => is_name(&it.client) && is_note(&it.note) && it.amount.0 > 0,
            Self::Set(it) => is_name(&it.client) && is_note(&it.note),
            Self::RecordPayment(it) => is_note(&it.note) && it.amount.0 > 0,
            Self::ReversePayment { note, .. } => is_note(note),
            Self::NameUnit { unit, .. } => unit
                .iter()
                .all(|it| Currency::new(it.symbol(), it.decimals()).is_some() && !is_chain_token(it.symbol())),
        };
        is_valid.then_some(()).ok_or_else(|| "a name, an amount or a note for the books is not valid".to_owned())
    }

    /// The action and the target in the audit.
    pub(crate) fn audit(&self) -> (&'static str, String) {
        let noted = |target: String, note: &str| if note.is_empty() { target } else { format!("{target}: {note}") };
        match self {
            Self::Credit(it) => ("balance_credit", noted(format!("{} for {}", it.amount, it.client), &it.note)),
            Self::Set(it) => ("balance_set", noted(format!("{} for {}", it.amount, it.client), &it.note)),
            Self::RecordPayment(it) => {
                ("payout_record", noted(format!("{}, {} to {}", it.id, it.amount, it.payee), &it.note))
            }
            Self::ReversePayment { id, note } => ("payout_reverse", noted(id.to_string(), note)),
            Self::NameUnit { unit, .. } => ("balance_unit", unit.as_ref().map(Currency::describe).unwrap_or_default()),
        }
    }
}

impl Books {
    /// `None` below the feature level of the books.
    pub fn since(&self) -> Option<Timestamp> {
        self.head.since
    }

    /// The currency that the operator has named.
    pub fn unit(&self) -> Option<&Currency> {
        self.head.unit.as_ref()
    }

    /// Earned by payees beyond [`payouts::PAYEES_MAX`].
    pub fn unassigned(&self) -> Price {
        self.head.unassigned
    }

    /// The time of the last backup that the cluster was restored from.
    pub fn restored_from(&self) -> Option<Timestamp> {
        self.head.restored_from
    }
}

impl State {
    pub fn books(&self) -> &Books {
        &self.ledger.books
    }

    /// Whether a first unit would give a value to stored numbers: to credit, earnings, price limits or bids.
    pub fn has_amounts(&self) -> bool {
        let ledger = &self.ledger;
        let has_books = ledger.totals.first().is_some() || ledger.books.payees.first().is_some();
        let token_limits = ledger.tokens.iter().map(|(_, terms)| terms.max_price);
        let client_limits = ledger.bound.iter().map(|(_, terms)| terms.max_price);
        let earnings = self.accounts.workers.iter().map(|(_, it)| Some(it.unsettled.plus(it.owed).plus(it.paid)));
        let of_jobs = self.active_jobs_after(None).flat_map(|job| [job.spec.max_price, job.price()]);
        let amounts = token_limits.chain(client_limits).chain(earnings).chain(of_jobs);
        has_books || amounts.flatten().any(|amount| amount.0 > 0)
    }

    /// The label of the amounts in statements and payouts. A chain that is added later does not replace a unit.
    pub fn currency_of_books(&self) -> Option<&Currency> {
        self.books().unit().or(self.currency())
    }

    /// Whether the client's name must outlive its tokens.
    pub(crate) fn needs_name(&self, client: ClientId) -> bool {
        let books = self.books();
        let has_sheet = books.head.months.iter().any(|month| books.sheets.contains(&(*month, client)));
        has_sheet
            || self.unspent_total(client) != 0
            || self.shares.jobs_of(client) > 0
            || self.binding(client).is_some()
    }

    /// Collects the names of clients from the tokens and from the books.
    pub(crate) fn index_clients(&mut self) {
        self.access.clients = self.ledger.books.names.clone();
        for (_, token) in self.access.tokens.iter() {
            self.access.clients.insert(ClientId::of(&token.client), token.client.clone());
        }
    }
}
