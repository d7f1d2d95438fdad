//! The sections of a snapshot with the payment token and the accounts of workers.

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::money::currency::Currency;
use crate::money::earnings::Accounts;
use std::io::{Read, Write};
use std::sync::Arc;

/// The numbers are those of the items in the two sections that follow.
type Head = (Option<Currency>, [u64; 2]);

pub(super) fn write<W: Write>(accounts: &Accounts, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Accounts { currency, workers, dues } = accounts;
    let head: Head = (currency.clone(), [workers.len() as u64, dues.len() as u64]);
    writer.section(Section::Currency, std::iter::once((0u8, head)))?;
    writer.section(Section::Accounts, workers.iter())?;
    writer.section(Section::Dues, dues.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<Accounts, Error> {
    let head = reader.map(Section::Currency, 1, |head: (u8, Arc<Head>)| head)?;
    let (currency, [workers, dues]) = Head::clone(head.get(&0).ok_or_else(|| damaged("the currency is missing"))?);
    let workers = reader.map(Section::Accounts, workers, |entry| entry)?;
    let dues = reader.map(Section::Dues, dues, |entry| entry)?;
    Ok(Accounts { currency, workers, dues })
}
