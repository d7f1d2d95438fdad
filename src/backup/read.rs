//! Checks a backup and reads the state from it.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use ciro_domain::state::archive::Segment;
use ciro_domain::state::snapshot;
use ciro_domain::{Digest, State};

use super::format::{self, Section, Written};
use super::header::Header;
use super::{ARCHIVE, Error, HEADER, STATE};

/// Longest header that is accepted, in bytes.
const HEADER_MAX: u64 = 4 << 20;

/// The sections that this build can restore.
const KNOWN: [&str; 3] = [HEADER, STATE, ARCHIVE];

/// A checked backup.
#[derive(Debug)]
pub struct Backup {
    pub header: Header,
    pub written: Written,
    pub state: State,
}

/// Checks a whole file and reads it. Blocking.
///
/// # Errors
///
/// See [`Error`].
pub fn read(path: &Path) -> Result<Backup, Error> {
    let mut input = File::open(path)?;
    let written = format::check(&mut input)?;
    let header = header(&input, &written)?;
    if header.state_format > snapshot::FORMAT {
        return Err(Error::StateFormat { found: header.state_format, known: snapshot::FORMAT });
    }
    // Files and unknown sections are checked too.
    for section in written.sections.iter().filter(|section| !KNOWN.contains(&section.name.as_str())) {
        let mut raw = format::open(&input, section)?;
        io::copy(&mut raw, &mut io::sink()).map_err(packed)?;
        raw.end()?;
    }
    let mut raw = BufReader::with_capacity(64 << 10, format::open(&input, section(&written, STATE)?)?);
    let state = State::read_from(&mut raw).map_err(|error| match error {
        snapshot::Error::Version { found, known } => Error::StateFormat { found, known },
        snapshot::Error::Io(error) => packed(error),
        snapshot::Error::Damaged(what) => Error::Damaged(format!("its state is damaged: {what}")),
    })?;
    if !raw.buffer().is_empty() {
        return Err(Error::Damaged("there is unexpected data after the state".to_owned()));
    }
    raw.into_inner().end()?;
    if !header.fits(&state) {
        return Err(Error::Damaged("its header does not match its content".to_owned()));
    }
    let backup = Backup { header, written, state };
    segments(&input, &backup, |_, _| Ok(()))?;
    Ok(backup)
}

/// Reads and checks all archive segments that the state refers to, except those that the header lists as lost.
fn segments(
    input: &File,
    Backup { header, written, state }: &Backup,
    mut take: impl FnMut(&Segment, &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let segments = state.archive().segments();
    let mut segments = segments.filter(|segment| !header.lost_segments.contains(&segment.name())).peekable();
    if segments.peek().is_none() {
        return match written.sections.iter().any(|section| section.name == ARCHIVE) {
            true => Err(Error::Damaged("it has an archive, but its state refers to none".to_owned())),
            false => Ok(()),
        };
    }
    let mut raw = format::open(input, section(written, ARCHIVE)?)?;
    for segment in segments {
        let mut bytes = Vec::new();
        (&mut raw).take(segment.bytes).read_to_end(&mut bytes).map_err(packed)?;
        if Digest::of(&bytes) != segment.sha256 {
            return Err(Error::Damaged(format!("segment {} of the archive is damaged", segment.name())));
        }
        take(segment, &bytes)?;
    }
    raw.end()
}

impl Backup {
    /// Reads the archive segments again from the checked file. Blocking.
    ///
    /// # Errors
    ///
    /// Errors of `take`, or the file has changed since the check.
    pub fn segments(&self, path: &Path, take: impl FnMut(&Segment, &[u8]) -> Result<(), Error>) -> Result<(), Error> {
        segments(&File::open(path)?, self, take)
    }

    /// Checks that this build can restore all sections.
    ///
    /// # Errors
    ///
    /// [`Error::Section`] with the name of the unknown section.
    pub fn restorable(&self) -> Result<(), Error> {
        let strange = |section: &&Section| !KNOWN.contains(&section.name.as_str()) && !section.is_of_a_file();
        match self.written.sections.iter().find(strange) {
            Some(section) => Err(Error::Section(section.name.clone())),
            None => Ok(()),
        }
    }
}

fn header(input: &File, written: &Written) -> Result<Header, Error> {
    let section = section(written, HEADER)?;
    if section.raw > HEADER_MAX {
        return Err(Error::Damaged(format!("its header has an invalid length of {} bytes", section.raw)));
    }
    let mut raw = format::open(input, section)?;
    let mut bytes = Vec::new();
    raw.read_to_end(&mut bytes).map_err(packed)?;
    raw.end()?;
    serde_json::from_slice(&bytes).map_err(|error| Error::Damaged(format!("its header is not valid: {error}")))
}

/// The section with this name, which must exist exactly once.
fn section<'a>(written: &'a Written, name: &str) -> Result<&'a Section, Error> {
    let mut found = written.sections.iter().filter(|section| section.name == name);
    match (found.next(), found.next()) {
        (Some(section), None) => Ok(section),
        (None, _) => Err(Error::Damaged(format!("it has no section {name}"))),
        _ => Err(Error::Damaged(format!("it has more than one section {name}"))),
    }
}

/// The digest of the file is right, so data that cannot be decompressed was written incorrectly.
fn packed(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            Error::Damaged(format!("a section cannot be unpacked: {error}"))
        }
        _ => Error::Io(error),
    }
}
