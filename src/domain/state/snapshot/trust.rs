//! The sections of a snapshot with trusted, blocked and departed workers, and with batches and lots.

use std::io::{Read, Write};
use std::sync::Arc;

use super::stream::{Reader, Writer};
use super::{Error, Section, damaged};
use crate::basics::ids::WorkerId;
use crate::state::State;
use crate::trust::lots::{Lots, Totals};
use crate::trust::{Grants, Trust};

/// The numbers are those of the items in the five sections that follow.
type Head = (Grants, Totals, [u64; 5]);

pub(super) fn write<W: Write>(state: &State, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    let Trust { trusted, blocked, grants, departed } = &state.trust;
    let Lots { batches, lots, totals, trials: _ } = &state.lots;
    let counts = [trusted.len(), blocked.len(), departed.len(), batches.len(), lots.len()];
    let head: Head = (grants.clone(), *totals, counts.map(|count| count as u64));
    writer.section(Section::Trust, std::iter::once((0u8, head)))?;
    writer.section(Section::Trusted, trusted.keys())?;
    writer.section(Section::Blocked, blocked.keys())?;
    writer.section(Section::Departed, departed.iter())?;
    writer.section(Section::Batches, batches.iter())?;
    writer.section(Section::Lots, lots.iter())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>) -> Result<(Trust, Lots), Error> {
    let head = reader.map(Section::Trust, 1, |head: (u8, Arc<Head>)| head)?;
    let head = head.get(&0).ok_or_else(|| damaged("the head of trust is missing"))?;
    let (grants, totals, [trusted, blocked, departed, batches, lots]) = Head::clone(head);
    let trusted = reader.map(Section::Trusted, trusted, |worker: WorkerId| (worker, ()))?;
    let blocked = reader.map(Section::Blocked, blocked, |worker: WorkerId| (worker, ()))?;
    let departed = reader.map(Section::Departed, departed, |entry| entry)?;
    let batches = reader.map(Section::Batches, batches, |entry| entry)?;
    let lots = reader.map(Section::Lots, lots, |entry| entry)?;
    Ok((Trust { trusted, blocked, grants, departed }, Lots { batches, lots, totals, trials: Default::default() }))
}

/// These sections follow those of the ledger, from feature level 5 on.
pub(super) fn write_trials<W: Write>(lots: &Lots, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::TrialCount, std::iter::once((0u8, lots.trials.len() as u64)))?;
    writer.section(Section::Trials, lots.trials.iter())
}

pub(super) fn read_trials<R: Read>(reader: &mut Reader<'_, R>, lots: Lots) -> Result<Lots, Error> {
    let count = reader.map(Section::TrialCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of trials is missing"))?;
    Ok(Lots { trials: reader.map(Section::Trials, count, |entry| entry)?, ..lots })
}

/// Checks that every lot has its batch, and every held result its lot.
pub(super) fn check(state: &State) -> Result<(), Error> {
    let lots = &state.lots;
    let have_batches = lots.iter().all(|(_, lot)| lots.batch(lot.batch).is_some_and(|batch| batch.lots > 0));
    let have_lots = state.index.lots.held.keys().all(|(lot, _)| lots.lot(*lot).is_some());
    if have_batches && have_lots { Ok(()) } else { Err(damaged("the lots do not fit the jobs")) }
}
