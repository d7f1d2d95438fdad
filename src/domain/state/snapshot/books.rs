//! The sections of a snapshot with statements and payouts.

use std::io::{Read, Write};
use std::sync::Arc;

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::money::books::payouts::Payment;
use crate::money::books::{self, Books};

/// The numbers are those of the items in the sections that follow.
type Head = (books::Head, [u64; 4]);

pub(super) fn write<W: Write>(books: &Books, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Books { head, sheets, names, payees, payments, repairs: _ } = books;
    let head: Head = (head.clone(), [sheets.len(), names.len(), payees.len(), payments.len()].map(|it| it as u64));
    writer.section(Section::Books, std::iter::once((0u8, head)))?;
    writer.section(Section::Sheets, sheets.iter())?;
    writer.section(Section::ClientNames, names.iter())?;
    writer.section(Section::Earnings, payees.iter())?;
    writer.section(Section::Payments, payments.iter().map(|(_, payment)| payment))
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<Books, Error> {
    let head = reader.map(Section::Books, 1, |head: (u8, Head)| head)?;
    let (head, [sheets, names, payees, payments]) =
        head.get(&0).ok_or_else(|| damaged("the books are missing"))?.clone();
    Ok(Books {
        head,
        sheets: reader.map(Section::Sheets, sheets, |entry| entry)?,
        names: reader.map(Section::ClientNames, names, |entry| entry)?,
        payees: reader.map(Section::Earnings, payees, |entry| entry)?,
        payments: reader.map(Section::Payments, payments, |payment: Arc<Payment>| (payment.noted.id, payment))?,
        repairs: Default::default(),
    })
}
