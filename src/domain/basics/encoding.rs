//! Encoding into memory.
//!
//! Byte strings in records use `serde_bytes`. In bincode its encoding is that of `Vec<u8>`: a length, then the bytes. But
//! the bytes are copied at once and not one by one, which matters because payloads and outputs are most of the log.

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use serde::Serialize;

/// Appends a value's encoding. Fails only if the value's type does.
pub(crate) fn encode(value: impl Serialize, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    bincode::serde::encode_into_writer(value, Growing(out), bincode::config::standard())
}

struct Growing<'a>(&'a mut Vec<u8>);

impl Writer for Growing<'_> {
    /// Ids, digests and signatures are written byte by byte.
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Plain {
        some: Option<Vec<u8>>,
        none: Option<Vec<u8>>,
        bytes: Vec<u8>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Whole {
        #[serde(with = "serde_bytes")]
        some: Option<Vec<u8>>,
        #[serde(with = "serde_bytes")]
        none: Option<Vec<u8>>,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
    }

    #[test]
    fn whole_bytes_look_like_a_list_of_bytes() {
        let bytes: Vec<u8> = (0..=255).cycle().take(70_000).collect();
        let plain = Plain { some: Some(bytes.clone()), none: None, bytes: bytes.clone() };
        let whole = Whole { some: Some(bytes.clone()), none: None, bytes };
        let config = bincode::config::standard();
        let encoded = bincode::serde::encode_to_vec(&whole, config).unwrap();
        assert_eq!(encoded, bincode::serde::encode_to_vec(&plain, config).unwrap());
        let mut appended = vec![7];
        super::encode(&whole, &mut appended).unwrap();
        assert_eq!((appended[0], &appended[1..]), (7, &encoded[..]));
        let (decoded, used): (Whole, usize) = bincode::serde::decode_from_slice(&encoded, config).unwrap();
        assert_eq!((decoded, used), (whole, encoded.len()));
        assert!(bincode::serde::decode_from_slice::<Whole, _>(&encoded[..encoded.len() - 1], config).is_err());
    }

    #[test]
    fn formats_without_byte_strings_work_too() {
        let whole = Whole { some: Some(vec![1, 2]), none: None, bytes: vec![3] };
        let json = serde_json::to_string(&whole).unwrap();
        assert_eq!(json, r#"{"some":[1,2],"none":null,"bytes":[3]}"#);
        assert_eq!(serde_json::from_str::<Whole>(&json).unwrap(), whole);
    }
}
