//! The subjects of waiting callbacks, which format 19 has added.

use std::io::{Read, Write};

use super::section::Section;
use super::stream::{Reader, Writer};
use super::{Error, damaged};
use crate::jobs::callback::{Callbacks, Subject};

pub(super) fn write<W: Write>(callbacks: &Callbacks, writer: &mut Writer<'_, W>) -> Result<(), Error> {
    writer.section(Section::SubjectCount, std::iter::once((0u8, callbacks.subjects().count() as u64)))?;
    writer.section(Section::Subjects, callbacks.subjects())
}

pub(super) fn read<R: Read>(reader: &mut Reader<'_, R>, callbacks: &mut Callbacks) -> Result<(), Error> {
    let count = reader.map(Section::SubjectCount, 1, |count: (u8, u64)| count)?;
    let count = *count.get(&0).ok_or_else(|| damaged("the number of subjects is missing"))?;
    let subjects = reader.map(Section::Subjects, count, |entry: (u64, Subject)| entry)?;
    for (event, subject) in subjects.iter() {
        callbacks.set_subject(*event, subject.clone()).ok_or_else(|| damaged("a subject has no callback"))?;
    }
    Ok(())
}
