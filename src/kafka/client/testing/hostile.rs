//! Records that no regular client writes: with header names that are not UTF-8, or unreadable.
//!
//! They are encoded by hand (Produce v3, record batch v2), because client libraries refuse to write them.

use ciro_base::clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn varint(bytes: &mut Vec<u8>, number: i64) {
    let mut left = u64::from_ne_bytes(((number << 1) ^ (number >> 63)).to_ne_bytes());
    while left >= 0x80 {
        bytes.push(u8::try_from(left & 0x7f).unwrap() | 0x80);
        left >>= 7;
    }
    bytes.push(u8::try_from(left).unwrap());
}

fn counted(bytes: &mut Vec<u8>, field: &[u8]) {
    varint(bytes, i64::try_from(field.len()).unwrap());
    bytes.extend(field);
}

fn crc32c(bytes: &[u8]) -> u32 {
    let bit = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| bit(crc)))
}

/// One record without a key, with these headers.
pub fn batch(value: &[u8], headers: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut record = vec![0, 0, 0];
    varint(&mut record, -1);
    counted(&mut record, value);
    varint(&mut record, i64::try_from(headers.len()).unwrap());
    for (name, value) in headers {
        counted(&mut record, name);
        counted(&mut record, value);
    }
    let mut body = vec![];
    body.extend(0_i16.to_be_bytes());
    body.extend(0_i32.to_be_bytes());
    let now = i64::try_from(clock::now().0).unwrap();
    body.extend([now.to_be_bytes(), now.to_be_bytes(), (-1_i64).to_be_bytes()].concat());
    body.extend((-1_i16).to_be_bytes());
    body.extend((-1_i32).to_be_bytes());
    body.extend(1_i32.to_be_bytes());
    counted(&mut body, &record);
    let mut rest = vec![];
    rest.extend((-1_i32).to_be_bytes());
    rest.push(2);
    rest.extend(crc32c(&body).to_be_bytes());
    rest.extend(body);
    [&0_i64.to_be_bytes()[..], &u32::try_from(rest.len()).unwrap().to_be_bytes(), &rest].concat()
}

/// A batch whose checksum is wrong.
pub fn damaged() -> Vec<u8> {
    let mut batch = batch(&[b'x'; 100], &[]);
    batch[100] ^= 1;
    batch
}

/// A batch that claims to be compressed with `codec` and is not.
pub fn mispacked(codec: u8) -> Vec<u8> {
    let mut batch = batch(&[b'x'; 100], &[]);
    batch[22] = codec;
    let checksum = crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

/// Writes a batch as it is. The mock broker does not validate it.
pub async fn write(servers: &str, topic: &str, partition: i32, batch: &[u8]) {
    let mut stream = TcpStream::connect(servers).await.unwrap();
    stream.write_all(&request(topic, partition, batch)).await.unwrap();
    let length = stream.read_u32().await.unwrap();
    assert!((8..1_000).contains(&length), "{length}");
}

/// The request that produces a batch.
fn request(topic: &str, partition: i32, batch: &[u8]) -> Vec<u8> {
    let mut request = vec![];
    request.extend([0_i16.to_be_bytes(), 3_i16.to_be_bytes()].concat());
    request.extend(7_i32.to_be_bytes());
    // No client id, no transaction, `acks=all`.
    request.extend([(-1_i16).to_be_bytes(), (-1_i16).to_be_bytes(), (-1_i16).to_be_bytes()].concat());
    request.extend([5_000_i32.to_be_bytes(), 1_i32.to_be_bytes()].concat());
    request.extend(i16::try_from(topic.len()).unwrap().to_be_bytes());
    request.extend(topic.as_bytes());
    request.extend([1_i32.to_be_bytes(), partition.to_be_bytes()].concat());
    request.extend(u32::try_from(batch.len()).unwrap().to_be_bytes());
    request.extend(batch);
    [&u32::try_from(request.len()).unwrap().to_be_bytes()[..], &request].concat()
}

#[test]
fn the_checksum_is_crc32c() {
    assert_eq!(crc32c(b"123456789"), 0xe306_9283);
}
