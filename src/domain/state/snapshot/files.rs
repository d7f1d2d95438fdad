//! The sections of a snapshot with the list of files.

use std::io::{Read, Write};
use std::sync::Arc;

use super::stream::{Reader, Writer};
use super::{Error, MARKET_VERSION, Section, damaged};
use crate::basics::cow_map::Map;
use crate::basics::ids::JobId;
use crate::files::{File, FileKey, FileRef, Files, Quotas, Removals, Unstored};
use crate::jobs::job::Job;
use crate::jobs::messages::Complete;

/// The quotas, and the numbers of entries and of results.
type Head = (Quotas, u64, u64);

/// Since format 14: the removals, and the numbers of parents' outputs and of outputs that are not stored.
type OutputsHead = (Removals, u64, u64);

pub(super) fn write<W: Write>(files: &Files, format: u32, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let head: Head = (files.quotas, files.entries.len() as u64, files.produced.len() as u64);
    writer.section(Section::Quotas, std::iter::once((0u8, head)))?;
    writer.section(Section::Files, files.entries.iter())?;
    writer.section(Section::Produced, files.produced())?;
    if format < MARKET_VERSION {
        return Ok(());
    }
    let head: OutputsHead = (files.removals, files.parent_outputs.len() as u64, files.unstored.len() as u64);
    writer.section(Section::Removals, std::iter::once((0u8, head)))?;
    writer.section(Section::ParentOutputs, files.parent_outputs.iter())?;
    writer.section(Section::Unstored, files.unstored.iter())
}

pub(super) fn read<R: Read>(
    reader: &mut Reader<'_, R>,
    format: u32,
    jobs: &Map<JobId, Arc<Job>>,
) -> Result<Files, Error> {
    let head = reader.map(Section::Quotas, 1, |head: (u8, Head)| head)?;
    let &(quotas, entries, results) = head.get(&0).ok_or_else(|| damaged("the quotas of files are missing"))?;
    let mut files = Files::default();
    files.quotas = quotas;
    for (key, file) in reader.map(Section::Files, entries, |entry: (FileKey, File)| entry)?.iter() {
        files.insert(*key, *file);
    }
    files.produced =
        reader.map(Section::Produced, results, |result: Arc<Complete>| ((result.job, result.attempt), result))?;
    if format >= MARKET_VERSION {
        read_outputs(reader, &mut files)?;
    }
    let has_run =
        |result: &Arc<Complete>| jobs.get(&result.job).is_some_and(|job| job.held_attempt(result.attempt).is_some());
    if files.produced().all(has_run) { Ok(files) } else { Err(damaged("a result waits for no run")) }
}

fn read_outputs<R: Read>(reader: &mut Reader<'_, R>, files: &mut Files) -> Result<(), Error> {
    let head = reader.map(Section::Removals, 1, |head: (u8, OutputsHead)| head)?;
    let &(removals, parents, unstored) = head.get(&0).ok_or_else(|| damaged("the removals of files are missing"))?;
    files.removals = removals;
    for (parent, key) in reader.map(Section::ParentOutputs, parents, |output: (JobId, FileKey)| output)?.iter() {
        files.set_parent_output(*parent, Some(*key));
    }
    files.unstored = reader.map(Section::Unstored, unstored, |output: (FileKey, Unstored)| output)?;
    Ok(())
}

pub(super) fn write_parts<W: Write>(files: &Files, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::PartsCount, std::iter::once((0u8, files.parts.len() as u64)))?;
    writer.section(Section::Parts, files.parts.iter().map(|(key, parts)| (key, &**parts)))
}

pub(super) fn read_parts<R: Read>(reader: &mut Reader<'_, R>, mut files: Files) -> Result<Files, Error> {
    let count = reader.map(Section::PartsCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of split files is missing"))?;
    for (key, parts) in reader.map(Section::Parts, count, |entry: (FileKey, Vec<FileRef>)| entry)?.iter() {
        files.set_parts(*key, parts.as_slice().into());
    }
    if files.are_parts_sound() { Ok(files) } else { Err(damaged("a split file does not fit its parts")) }
}
