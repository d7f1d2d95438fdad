//! The sections of a snapshot with balances.

use std::io::{Read, Write};

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::ledger::Ledger;

/// The numbers of the items in the five sections that follow.
type Head = [u64; 5];

pub(super) fn write<W: Write>(ledger: &Ledger, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Ledger { totals, tokens, funds, shortages, credits } = ledger;
    let head: Head = [totals.len(), tokens.len(), funds.len(), shortages.len(), credits.len()].map(|it| it as u64);
    writer.section(Section::Ledger, std::iter::once((0u8, head)))?;
    writer.section(Section::Balances, totals.iter())?;
    writer.section(Section::PrepaidTokens, tokens.iter())?;
    writer.section(Section::Funds, funds.iter())?;
    writer.section(Section::Shortages, shortages.iter())?;
    writer.section(Section::Credits, credits.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<Ledger, Error> {
    let head = reader.map(Section::Ledger, 1, |head: (u8, Head)| head)?;
    let [totals, tokens, funds, shortages, credits] = *head.get(&0).ok_or_else(|| damaged("the ledger is missing"))?;
    Ok(Ledger {
        totals: reader.map(Section::Balances, totals, |entry| entry)?,
        tokens: reader.map(Section::PrepaidTokens, tokens, |entry| entry)?,
        funds: reader.map(Section::Funds, funds, |entry| entry)?,
        shortages: reader.map(Section::Shortages, shortages, |entry| entry)?,
        credits: reader.map(Section::Credits, credits, |entry| entry)?,
    })
}
