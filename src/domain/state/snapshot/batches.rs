//! The sections of a snapshot with the marks of replaced jobs, and with the lists of batches.

use std::io::{Read, Write};
use std::sync::Arc;

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::jobs::batches::{BatchKey, Batches, List, bytes_of, is_before};
use crate::jobs::replaced::Replaced;

pub(super) fn write_marks<W: Write>(batches: &Batches, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::ReplacedCount, std::iter::once((0u8, batches.replaced.0.len() as u64)))?;
    writer.section(Section::Replaced, batches.replaced.0.iter())
}

pub(super) fn read_marks<R: Read>(reader: &mut Reader<'_, R>) -> Result<Batches, Error> {
    let count = reader.map(Section::ReplacedCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of replaced jobs is missing"))?;
    let replaced = Replaced(reader.map(Section::Replaced, count, |entry| entry)?);
    Ok(Batches { replaced, ..Batches::default() })
}

pub(super) fn write_lists<W: Write>(batches: &Batches, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::ListCount, std::iter::once((0u8, batches.lists.len() as u64)))?;
    writer.section(Section::Lists, batches.lists.iter())
}

pub(super) fn read_lists<R: Read>(reader: &mut Reader<'_, R>, batches: &mut Batches) -> Result<(), Error> {
    let count = reader.map(Section::ListCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of lists of batches is missing"))?;
    batches.lists = reader.map(Section::Lists, count, |entry: (BatchKey, Arc<List>)| entry)?;
    let is_whole = |list: &List| list.entries.is_sorted_by(is_before) && list.entry_bytes == bytes_of(&list.entries);
    let are_whole = batches.lists.iter().all(|(_, list)| is_whole(list));
    if are_whole { Ok(()) } else { Err(damaged("the list of a batch does not fit its entries")) }
}
