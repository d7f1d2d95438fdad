//! The sections of a snapshot with balances and the vault.

use std::io::{Read, Write};

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::money::ledger::Ledger;
use crate::money::vault::{self, Vault};

/// The numbers of the items in the sections of the ledger and in those of the vault, and the rest of the vault.
type Head = ([u64; 5], [u64; 3], vault::Head);

pub(super) fn write<W: Write>(ledger: &Ledger, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Ledger { totals, tokens, funds, shortages, credits, vault, books: _, bound: _, excesses: _ } = ledger;
    let Vault { head, deposits, payees, shares } = vault;
    let of_ledger = [totals.len(), tokens.len(), funds.len(), shortages.len(), credits.len()].map(|it| it as u64);
    let head: Head = (of_ledger, [deposits.len(), payees.len(), shares.len()].map(|it| it as u64), *head);
    writer.section(Section::Ledger, std::iter::once((0u8, head)))?;
    writer.section(Section::Balances, totals.iter())?;
    writer.section(Section::PrepaidTokens, tokens.iter())?;
    writer.section(Section::Funds, funds.iter())?;
    writer.section(Section::Shortages, shortages.iter())?;
    writer.section(Section::Credits, credits.iter())?;
    writer.section(Section::Deposits, deposits.iter())?;
    writer.section(Section::VaultPayees, payees.iter())?;
    writer.section(Section::VaultShares, shares.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<Ledger, Error> {
    let head = reader.map(Section::Ledger, 1, |head: (u8, Head)| head)?;
    let ([totals, tokens, funds, shortages, credits], [deposits, payees, shares], head) =
        *head.get(&0).ok_or_else(|| damaged("the ledger is missing"))?;
    Ok(Ledger {
        bound: Default::default(),
        excesses: Default::default(),
        totals: reader.map(Section::Balances, totals, |entry| entry)?,
        tokens: reader.map(Section::PrepaidTokens, tokens, |entry| entry)?,
        funds: reader.map(Section::Funds, funds, |entry| entry)?,
        shortages: reader.map(Section::Shortages, shortages, |entry| entry)?,
        credits: reader.map(Section::Credits, credits, |entry| entry)?,
        vault: Vault {
            head,
            deposits: reader.map(Section::Deposits, deposits, |entry| entry)?,
            payees: reader.map(Section::VaultPayees, payees, |entry| entry)?,
            shares: reader.map(Section::VaultShares, shares, |entry| entry)?,
        },
        books: Default::default(),
    })
}
