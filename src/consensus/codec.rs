//! Encoding of data that only this program reads: serde through bincode, with limits.
//!
//! Commands are encoded once, where they are submitted, and stay encoded until `apply`. That relies on a property of
//! the format, which a test checks: a sequence is its length followed by its elements. So encoded commands can be
//! joined into an encoded [`LogEntry`] without decoding them.
//!
//! The first byte of a record is its layout: the [feature level](ciro_domain::basics::feature_level) at which it was written.
//! So an older build names the cause when it can not read a new command.

use std::fmt;
use std::io;

use bytes::Bytes;
use ciro_domain::{Command, LogEntry, Timestamp};
use serde::de::{DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Limit for the memory that decoding one value may allocate, whatever lengths the bytes claim.
const DECODE_MAX: usize = 64 << 20;

pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).map_err(io::Error::other)
}

/// Decodes a value that takes up all of `bytes`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let config = bincode::config::standard().with_limit::<DECODE_MAX>();
    let (value, used) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
    if used == bytes.len() {
        Ok(value)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "there are unexpected bytes at the end"))
    }
}

/// Bytes that are serialised as a block, not one by one.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Blob(pub Bytes);

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytewise;

        impl Visitor<'_> for Bytewise {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(Bytes::copy_from_slice(bytes)))
            }

            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Blob, E> {
                Ok(Blob(bytes.into()))
            }
        }

        deserializer.deserialize_byte_buf(Bytewise)
    }
}

/// Encoded commands, one after the other.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Encoded {
    pub count: u32,
    pub bytes: Blob,
}

impl Encoded {
    /// Decodes every command. Used as a check: malformed commands must not enter the log.
    pub fn decode(&self) -> io::Result<Vec<Command>> {
        let mut bytes = encode(&u64::from(self.count))?;
        bytes.extend_from_slice(&self.bytes.0);
        decode(&bytes)
    }
}

/// Encodes a [`LogEntry`] of these commands, in this order, in the layout of feature level `level`.
pub(super) fn record<'a>(
    level: u32,
    at: Timestamp,
    parts: impl Iterator<Item = &'a Encoded> + Clone,
) -> io::Result<Bytes> {
    let count: u64 = parts.clone().map(|part| u64::from(part.count)).sum();
    let mut bytes = vec![u8::try_from(level).map_err(io::Error::other)?];
    bytes.extend(encode(&(at, count))?);
    bytes.reserve(parts.clone().map(|part| part.bytes.0.len()).sum());
    for part in parts {
        bytes.extend_from_slice(&part.bytes.0);
    }
    Ok(bytes.into())
}

/// The data of one log entry: an encoded [`LogEntry`], decoded once, by `apply`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct EncodedEntry(pub Blob);

impl EncodedEntry {
    /// # Errors
    ///
    /// `Unsupported` if a build with a higher feature level than `newest` wrote it, `InvalidData` if it is damaged.
    pub fn record(&self, newest: u32) -> io::Result<LogEntry> {
        match self.0.0.split_first() {
            Some((&layout, rest)) if (1..=newest).contains(&layout.into()) => decode(rest),
            Some((layout, _)) => {
                let what = format!("a log record has layout {layout}, which only a newer build supports");
                Err(io::Error::new(io::ErrorKind::Unsupported, format!("{what}; {}", way_out(newest))))
            }
            None => Err(io::Error::new(io::ErrorKind::InvalidData, "an empty log record")),
        }
    }
}

impl fmt::Debug for EncodedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record of {} bytes", self.0.0.len())
    }
}

impl fmt::Display for EncodedEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// What to do about a feature level that is too new.
pub(super) fn way_out(newest: u32) -> String {
    format!(
        "this build supports only feature levels up to {newest}: start the newer build on this data directory again"
    )
}

#[cfg(test)]
mod tests {
    use ciro_domain::basics::feature_level::{FLOOR, NEWEST};
    use ciro_domain::{JobId, PeerId};

    use super::*;

    fn commands() -> Vec<Command> {
        let drain = |n| Command::Drain { worker: PeerId([n; 32]) };
        let cancel = Command::Cancel { job: JobId([7; 16]), reason: "no longer needed".into() };
        (0..200).map(drain).chain([cancel]).collect()
    }

    fn encoded(commands: &[Command]) -> Encoded {
        let bytes = commands.iter().flat_map(|command| encode(command).unwrap()).collect::<Vec<_>>();
        Encoded { count: commands.len() as u32, bytes: Blob(bytes.into()) }
    }

    #[test]
    fn joined_commands_form_an_encoded_record() {
        let commands = commands();
        let parts = [encoded(&commands[..3]), encoded(&[]), encoded(&commands[3..])];
        let proposal = EncodedEntry(Blob(record(FLOOR, Timestamp(1_234_567), parts.iter()).unwrap()));

        assert_eq!(proposal.record(FLOOR).unwrap(), LogEntry { at: Timestamp(1_234_567), commands });
    }

    #[test]
    fn older_layouts_are_read_and_newer_ones_refused() {
        let (at, parts) = (Timestamp(7), [encoded(&commands())]);
        let newer = EncodedEntry(Blob(record(NEWEST, at, parts.iter()).unwrap()));
        let refused = newer.record(FLOOR).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::Unsupported);
        assert!(refused.to_string().contains("start the newer build"), "{refused}");

        let older = EncodedEntry(Blob(record(FLOOR, at, parts.iter()).unwrap()));
        for read in [newer, older] {
            assert_eq!(read.record(NEWEST).unwrap(), LogEntry { at, commands: commands() });
        }
        for unknown in [&b""[..], b"\x00\x01\x02", b"\xff"] {
            assert!(EncodedEntry(Blob(Bytes::from_static(unknown))).record(NEWEST).is_err());
        }
    }

    #[test]
    fn encoded_commands_come_back() {
        let commands = commands();
        assert_eq!(encoded(&commands).decode().unwrap(), commands);
    }

    #[test]
    fn garbage_is_refused() {
        let lie = Encoded { count: u32::MAX, bytes: Blob(Bytes::from_static(b"\xff\xff\xff\xff")) };
        assert!(lie.decode().is_err());
        assert!(decode::<Vec<u64>>(&[0xfd, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).is_err());
        assert!(decode::<u8>(&[1, 2]).is_err());
    }
}
