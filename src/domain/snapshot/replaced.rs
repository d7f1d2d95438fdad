//! The sections of a snapshot with the marks of replaced jobs.

use std::io::{Read, Write};

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::replaced::Replaced;

pub(super) fn write<W: Write>(replaced: &Replaced, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::ReplacedCount, std::iter::once((0u8, replaced.0.len() as u64)))?;
    writer.section(Section::Replaced, replaced.0.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<Replaced, Error> {
    let count = reader.map(Section::ReplacedCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of replaced jobs is missing"))?;
    reader.map(Section::Replaced, count, |entry| entry).map(Replaced)
}
