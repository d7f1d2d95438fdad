//! The sections of a snapshot with bound clients, excesses, and the repairs of the books.

use std::io::{Read, Write};

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::money::books::repairs::{LostTime, Repairs};
use crate::money::ledger::Ledger;

/// The numbers are those of the items in the sections that follow.
type Head = (Vec<LostTime>, [u64; 3]);

pub(super) fn write<W: Write>(ledger: &Ledger, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Repairs { lost, corrections } = &ledger.books.repairs;
    let head: Head = (lost.clone(), [ledger.bound.len(), ledger.excesses.len(), corrections.len()].map(|it| it as u64));
    writer.section(Section::BoundHead, std::iter::once((0u8, head)))?;
    writer.section(Section::Bound, ledger.bound.iter())?;
    writer.section(Section::Excesses, ledger.excesses.iter())?;
    writer.section(Section::Corrections, corrections.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>, ledger: &mut Ledger) -> Result<(), Error> {
    let head = reader.map(Section::BoundHead, 1, |head: (u8, Head)| head)?;
    let (lost, [bound, excesses, corrections]) =
        head.get(&0).ok_or_else(|| damaged("the number of bound clients is missing"))?.clone();
    ledger.bound = reader.map(Section::Bound, bound, |entry| entry)?;
    ledger.excesses = reader.map(Section::Excesses, excesses, |entry| entry)?;
    ledger.books.repairs = Repairs { lost, corrections: reader.map(Section::Corrections, corrections, |entry| entry)? };
    Ok(())
}
