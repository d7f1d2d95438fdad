//! The statements of clients. A client has a sheet for each month in which its balance has changed.
//!
//! A sheet opens with the balance of that moment, so every change is booked before the client's totals change. Amounts
//! have a sign. Their sums wrap, which is exact because every balance fits.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{BalanceChange, Books, Month};
use crate::access::ClientId;
use crate::basics::feature_level::Rule;
use crate::{Digest, Price, State, Timestamp};

/// Months with sheets that are kept: two years, the month before them, and the current one.
pub const MONTHS_KEPT: usize = 26;

/// Beyond these numbers of entries, in one sheet and in all, an entry is added to the last one with the same cause.
pub const ENTRIES_MAX: usize = 1_000;
pub const ENTRIES_IN_ALL: u64 = 500_000;

named_enum! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Kind {
        Credit = "credit",
        Correction = "correction",
        Deposit = "deposit",
        Withdrawal = "withdrawal",
    }
}

/// The reason for an entry. It is stored, so variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    Credit,
    Set,
    Deposit,
    Withdrawal,
    CreditEnded,
    VaultLeft,
    Restored,
    ChargedOnChain,
    Reorganised,
    /// Jobs have released what they had reserved beyond a [`Self::Set`].
    TakenBack,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub at: Timestamp,
    pub cause: Cause,
    /// The change of the balance.
    pub amount: i128,
    /// More than 1 if later entries were added to this one.
    pub count: u32,
    note: Box<str>,
    request: Option<Request>,
}

/// Recognises a repeated command by the beginnings of two digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    key: [u8; 8],
    content: [u8; 4],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sheet {
    pub opening: i128,
    /// The bills of the jobs that have ended in the month.
    pub spent: i128,
    pub entries: Arc<[Entry]>,
}

/// An amount with a sign. From the level of the books on, no credit takes a total beyond the largest one.
pub(crate) fn signed(amount: Price) -> i128 {
    i128::try_from(amount.0).unwrap_or(i128::MAX)
}

impl Cause {
    pub fn kind(self) -> Kind {
        match self {
            Self::Credit => Kind::Credit,
            Self::Deposit => Kind::Deposit,
            Self::Withdrawal => Kind::Withdrawal,
            Self::Set | Self::TakenBack | Self::CreditEnded | Self::VaultLeft => Kind::Correction,
            Self::Restored | Self::ChargedOnChain | Self::Reorganised => Kind::Correction,
        }
    }
}

impl Request {
    pub fn of(cause: Cause, change: &BalanceChange) -> Self {
        let content = Digest::of(&[&[cause as u8], &change.amount.0.to_be_bytes()[..]].concat());
        Self { key: std::array::from_fn(|at| change.key.0[at]), content: std::array::from_fn(|at| content.0[at]) }
    }
}

impl Entry {
    pub(crate) fn new(at: Timestamp, cause: Cause, amount: i128) -> Self {
        Self { at, cause, amount, count: 1, note: Box::default(), request: None }
    }

    pub(crate) fn requested_by(self, change: &BalanceChange) -> Self {
        Self { note: change.note.clone(), request: Some(Request::of(self.cause, change)), ..self }
    }

    /// The administrator's note, or the cluster's own explanation.
    pub fn note(&self) -> &str {
        match self.cause {
            Cause::Credit | Cause::Set | Cause::Deposit | Cause::Withdrawal => &self.note,
            Cause::TakenBack => "jobs had reserved this beyond the amount of the last balance set",
            Cause::CreditEnded => "credit has ended, because the cluster now takes deposits",
            Cause::VaultLeft => "the cluster has left its vault",
            Cause::Restored => "the cluster was restored to this time, so later entries and spending may be missing",
            Cause::ChargedOnChain => "the chain has charged spending that the cluster did not know",
            Cause::Reorganised => "the chain has taken back a deposit or a withdrawal",
        }
    }
}

impl Sheet {
    pub fn total_of(&self, kind: Kind) -> i128 {
        self.entries.iter().filter(|it| it.cause.kind() == kind).map(|it| it.amount).fold(0, i128::wrapping_add)
    }

    pub fn closing(&self) -> i128 {
        self.entries.iter().map(|it| it.amount).fold(self.opening, i128::wrapping_add).wrapping_sub(self.spent)
    }

    /// Returns whether the entry has got a line of its own.
    fn add(&mut self, entry: Entry, has_room: bool) -> bool {
        let mut entries = self.entries.to_vec();
        let is_full = !has_room || entries.len() >= ENTRIES_MAX;
        // Every job that ends may give something back.
        let continues = entry.cause == Cause::TakenBack && entries.last().is_some_and(|last| last.cause == entry.cause);
        match entries.iter_mut().rfind(|last| (is_full || continues) && last.cause == entry.cause) {
            Some(last) => (last.amount, last.count) = (last.amount.wrapping_add(entry.amount), last.count + 1),
            None => entries.push(entry),
        }
        let is_listed = entries.len() > self.entries.len();
        self.entries = entries.into();
        is_listed
    }
}

impl Books {
    /// The oldest month that has statements. `None` below the feature level of the books.
    pub fn first_month(&self) -> Option<Month> {
        self.head.dropped.map(Month::next).or(self.head.since.map(Month::of))
    }

    /// The client's sheets, the oldest first.
    pub(crate) fn sheets_of(&self, client: ClientId) -> impl Iterator<Item = (Month, &Sheet)> {
        self.head.months.iter().filter_map(move |month| Some((*month, self.sheets.get(&(*month, client))?)))
    }

    /// The request that the client's entries have for the key of this one.
    pub(crate) fn request_with_key(&self, client: ClientId, request: Request) -> Option<Request> {
        let entries = self.sheets_of(client).flat_map(|(_, sheet)| sheet.entries.iter());
        entries.filter_map(|entry| entry.request).find(|known| known.key == request.key)
    }

    fn drop_oldest_month(&mut self) {
        let oldest = self.head.months.remove(0);
        while let Some((&key, _)) = self.sheets.first().filter(|((month, _), _)| *month == oldest) {
            let entries = self.sheets.remove(&key).map_or(0, |sheet| sheet.entries.len());
            self.head.entries = self.head.entries.saturating_sub(entries as u64);
        }
        self.head.dropped = Some(oldest);
    }
}

impl State {
    /// The balance in statements: available, reserved or under notice. It is negative if a deposit is gone that jobs
    /// have used.
    pub fn unspent_total(&self, client: ClientId) -> i128 {
        let totals = self.ledger.totals.get(&client).copied().unwrap_or_default();
        signed(totals.credited).wrapping_sub(signed(totals.withdrawn)).wrapping_sub(signed(totals.spent))
    }

    /// `None` for a month before the [first](Books::first_month).
    pub fn statement(&self, client: ClientId, month: Month) -> Option<Sheet> {
        self.books().first_month().filter(|first| *first <= month)?;
        Some(match self.books().sheets_of(client).find(|(of, _)| *of >= month) {
            Some((of, sheet)) if of == month => sheet.clone(),
            Some((_, later)) => Sheet { opening: later.opening, ..Sheet::default() },
            None => Sheet { opening: self.unspent_total(client), ..Sheet::default() },
        })
    }

    /// Returns whether the entry has got a line of its own, which remembers its request.
    pub(crate) fn book_entry(&mut self, client: ClientId, entry: Entry) -> bool {
        let has_room = self.books().head.entries < ENTRIES_IN_ALL;
        let is_listed = self.current_sheet(client).is_some_and(|sheet| sheet.add(entry, has_room));
        self.ledger.books.head.entries += u64::from(is_listed);
        is_listed
    }

    pub(crate) fn book_spending(&mut self, client: ClientId, bill: Price) {
        let spent = self.ledger.totals.get(&client).map(|totals| totals.spent).unwrap_or_default();
        if let Some(sheet) = self.current_sheet(client) {
            sheet.spent = sheet.spent.wrapping_add(signed(spent.plus(bill)) - signed(spent));
        }
    }

    /// Marks the place in every statement, and in the list of payouts, after which a restore may have lost something.
    pub(crate) fn book_restore(&mut self) {
        if self.books().since().is_none() {
            return;
        }
        self.ledger.books.head.restored_from = Some(self.now);
        if self.follows(Rule::LostTimes) {
            self.ledger.books.repairs.begin_lost_time(self.now);
        }
        for (client, _) in self.ledger.totals.clone().iter() {
            self.book_entry(*client, Entry::new(self.now, Cause::Restored, 0));
        }
    }

    /// Opens the sheet if it is new. `None` below the feature level of the books.
    fn current_sheet(&mut self, client: ClientId) -> Option<&mut Sheet> {
        self.books().since()?;
        let month = Month::of(self.now);
        if !self.books().sheets.contains(&(month, client)) {
            let sheet = Sheet { opening: self.unspent_total(client), ..Sheet::default() };
            self.ledger.books.sheets.insert((month, client), sheet);
        }
        if self.books().head.months.last() != Some(&month) {
            self.begin_month(month);
        }
        self.ledger.books.sheets.get_mut(&(month, client))
    }

    fn begin_month(&mut self, month: Month) {
        self.ledger.books.head.months.push(month);
        if self.books().head.months.len() > MONTHS_KEPT {
            self.ledger.books.drop_oldest_month();
        }
        let unused: Vec<_> = self.books().names.iter().map(|(id, _)| *id).filter(|id| !self.needs_name(*id)).collect();
        if !unused.is_empty() {
            unused.iter().for_each(|client| _ = self.ledger.books.names.remove(client));
            self.index_clients();
        }
    }
}
