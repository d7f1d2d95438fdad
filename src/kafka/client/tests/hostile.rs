//! Reading records that no regular client writes: with header names that are not UTF-8, or unreadable.

use super::*;
use crate::client::testing::hostile::{batch, damaged, mispacked, write};

#[tokio::test]
async fn a_header_name_that_is_not_utf8_is_counted_and_does_not_stop_reading() {
    let stage = Stage::new(&[("jobs", 1)]);
    let hostile = batch(b"job", &[(b"good", b"1"), (b"\xff\xfe", b"2"), (b"better", b"3")]);
    write(&stage.broker.bootstrap_servers(), "jobs", 0, &hostile).await;
    stage.produce("jobs", 1..2).await;

    let mut reader = stage.reader("jobs", 0).await;
    let records = read(&mut reader, 2).await;
    assert_eq!(values(&records), ["job", "1"]);
    assert_eq!(records[0].headers, [header("good", Some(b"1")), header("better", Some(b"3"))]);
    assert_eq!((records[0].unreadable_headers, records[1].unreadable_headers), (1, 0));
    assert!(!crate::is_guarded());
}

#[tokio::test]
async fn the_partition_with_unreadable_records_is_found() {
    let stage = Stage::new(&[("jobs", 2)]);
    stage.produce("jobs", 0..1).await;
    let cases = [(damaged(), "failed CRC32C check"), (mispacked(1), "codec 0x1"), (mispacked(7), "codec 0x7")];
    for (offset, (batch, told)) in (0..).zip(cases) {
        write(&stage.broker.bootstrap_servers(), "jobs", 1, &batch).await;
        let mut reader = stage.handle.reader().unwrap();
        reader.assign(&[(partition("jobs", 0), 0), (partition("jobs", 1), offset)]).await.unwrap();
        let (found, why) = reader.find_unreadable().await.unwrap().unwrap();
        assert_eq!(found, partition("jobs", 1));
        assert!(why.contains(told), "{why}");
    }
}
