//! Commands on the [vault](crate::money::vault): the choice of one, readings, and rounds.

mod deposits;
mod payees;

use super::Applier;
use crate::basics::feature_level::Rule;
use crate::command::{Applied, Rejection, Reply};
use crate::money::vault::{Head, Reading, Vault, VaultCommand, VaultId, WEEK_MS};
use crate::{JobId, Price, Timestamp};

use deposits::Assign;

impl Applier<'_> {
    pub(super) fn vault(&mut self, command: &VaultCommand) -> Reply {
        self.touched.vault = true;
        match command {
            VaultCommand::Use(wanted) => self.use_vault(*wanted),
            VaultCommand::Read(reading) => self.take_reading(reading),
            VaultCommand::PayNow => self.pay_now(),
            VaultCommand::WriteOff(address) => self.write_off(*address),
        }
    }

    fn use_vault(&mut self, wanted: Option<VaultId>) -> Reply {
        let head = &mut self.state.ledger.vault.head;
        let is_new = std::mem::replace(&mut head.wanted, wanted) != wanted;
        if head.id == wanted || self.state.has_reservations() {
            return Ok(if is_new { Applied::ChainUpdated } else { Applied::Unchanged });
        }
        self.book_end_of_balances();
        self.state.ledger.totals = Default::default();
        self.state.ledger.vault = Vault { head: Head { id: wanted, wanted, ..Head::default() }, ..Vault::default() };
        self.update_backing()?;
        Ok(Applied::ChainUpdated)
    }

    /// Notes in the unfinished prepaid jobs what pays for them now.
    pub(super) fn update_backing(&mut self) -> Result<(), Rejection> {
        let prepaid = self.state.active_jobs_after(None).filter(|job| job.spec.prepaid_by().is_some());
        for id in prepaid.map(|job| job.id).collect::<Vec<JobId>>() {
            let backing = self.state.backing();
            self.change(id, |job| job.spec.set_backing(backing))?;
        }
        Ok(())
    }

    fn take_reading(&mut self, reading: &Reading) -> Reply {
        if self.state.vault().id() != Some(reading.vault) {
            return Err(Rejection::NotPlanned("the cluster uses another vault".to_owned()));
        }
        self.note_deposits(reading);
        self.note_payments(&reading.payees);
        if !reading.is_complete {
            return Ok(Applied::ChainUpdated);
        }
        let (now, block_at) = (self.state.now, Timestamp(reading.time.saturating_mul(1_000)));
        let read_at = if self.state.follows(Rule::AgeOfBlock) { block_at.min(now) } else { now };
        let head = &mut self.state.ledger.vault.head;
        (head.terms, head.read) = (reading.terms, Some((read_at, reading.block)));
        self.adopt_payments();
        self.update_clients(Assign::AtNotice);
        self.cancel_jobs_beyond_notice(reading.time);
        if now.since(self.state.vault().head.round_at) >= reading.terms.interval_ms() {
            self.begin_round(false);
        }
        self.book_payouts();
        self.note_waiting();
        Ok(Applied::ChainUpdated)
    }

    fn pay_now(&mut self) -> Reply {
        if self.state.vault().read().is_none() {
            return Err(Rejection::NotPlanned("the cluster has no vault, or has not read it yet".to_owned()));
        }
        let unassigned = self.state.vault_figures().unwrap_or_default().unassigned;
        if unassigned.0 > 0 {
            self.check_landed()?;
        }
        self.add_earning(self.state.vault().head.terms.fee_recipient, unassigned);
        self.begin_round(true);
        self.note_waiting();
        Ok(Applied::ChainUpdated)
    }

    /// A transaction that is under way may pay what seems unpaid or unassigned.
    fn check_landed(&self) -> Result<(), Rejection> {
        if self.state.follows(Rule::PayoutsLandFirst) && self.state.has_vault_transaction_under_way() {
            let why = "a transaction of the vault is under way, and may pay this amount: try again when it has landed";
            return Err(Rejection::NotPlanned(why.to_owned()));
        }
        Ok(())
    }

    fn begin_round(&mut self, pays_everybody: bool) {
        let last = std::mem::replace(&mut self.state.ledger.vault.head.round_at, self.state.now);
        self.forget_smallest_payees();
        let payees = self.payable(pays_everybody);
        if !self.state.follows(Rule::SmallChargesWait) {
            payees.iter().for_each(|address| self.make_due(*address, Price(u128::MAX)));
            let charges_all = !payees.is_empty() || self.lacks_charges();
            return self.update_clients(if charges_all { Assign::Always } else { Assign::IfUrgent });
        }
        let is_new_week = last.0 / WEEK_MS < self.state.now.0 / WEEK_MS;
        self.update_clients(match pays_everybody || is_new_week || self.lacks_charges() {
            true => Assign::Always,
            false if payees.is_empty() => Assign::IfUrgent,
            false => Assign::IfWorthGas,
        });
        self.make_due_from_pool(payees, pays_everybody);
    }

    /// Whether more is due than is assigned, as after a reorganisation that has removed a deposit.
    fn lacks_charges(&self) -> bool {
        self.state.vault().due() > self.state.vault().assigned()
    }

    fn note_waiting(&mut self) {
        let vault = &mut self.state.ledger.vault;
        let has_charges = vault.deposits.iter().any(|(_, deposit)| deposit.spent > deposit.on_chain.charged);
        vault.head.uncharged_since = has_charges.then(|| vault.head.uncharged_since.unwrap_or(self.state.now));
        vault.head.unpaid_since =
            vault.payees.iter().filter(|(_, it)| it.due > it.paid).map(|(_, it)| it.due_since).min();
    }
}
