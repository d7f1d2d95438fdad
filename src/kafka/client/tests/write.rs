//! Writing: order, acknowledgements, and refusals of the broker.

use super::*;

#[tokio::test]
async fn records_of_one_key_keep_their_order_and_their_partition() {
    let stage = Stage::new(&[("results", 4)]);
    let writer = stage.handle.writer().unwrap();
    let keyed = |n: usize| Message {
        partition: None,
        key: Some(vec![u8::try_from(n % 7).unwrap()]),
        ..message("results", &n.to_string())
    };
    // Two of four requests are refused for a while. The records that are sent again keep their order and are written
    // once.
    stage.order("errors produce not_enough_replicas 4");
    for from in [0, 100] {
        writer.send((from..from + 100).map(keyed).collect()).await.unwrap();
    }
    let mut reader = stage.handle.reader().unwrap();
    let all: Vec<_> = (0..4).map(|number| (partition("results", number), 0)).collect();
    reader.assign(&all).await.unwrap();
    let records = read(&mut reader, 200).await;
    assert_eq!(records.len(), 200);
    for key in 0..7_u8 {
        let ours: Vec<&Record> = records.iter().filter(|record| record.key == Some(vec![key])).collect();
        assert!(ours.iter().all(|record| record.partition == ours[0].partition), "key {key}");
        let expected: Vec<String> = (0..200).filter(|n| n % 7 == usize::from(key)).map(|n| n.to_string()).collect();
        assert_eq!(ours.iter().map(|record| values(&[(*record).clone()]).remove(0)).collect::<Vec<_>>(), expected);
    }
    assert!(read_once(&mut reader, 1, 1, Duration::from_millis(300)).await.is_empty(), "there are no duplicates");
}

#[tokio::test]
async fn a_batch_larger_than_the_queue_is_sent() {
    let stage = Stage::new(&[("results", 1)]);
    let count = 25_000;
    stage.produce("results", 0..count).await;
    let seen = stage.handle.reader().unwrap().survey("results").await.unwrap();
    assert_eq!(seen.partitions[0].high, count as u64);
}

#[tokio::test]
async fn a_message_that_is_too_long_is_reported_by_its_index() {
    let stage = Stage::new(&[("results", 1)]);
    let writer = stage.handle.writer().unwrap();
    let long = Message { value: Some(vec![1; 5 << 20]), ..message("results", "") };
    let sent = writer.send(vec![message("results", "a"), long]).await;
    assert_eq!(sent, Err(Error::TooLarge { index: 1, bytes: 5 << 20 }));
    assert_eq!(
        stage.handle.reader().unwrap().survey("results").await.unwrap().partitions[0].high,
        0,
        "no message was sent"
    );

    stage.order("errors produce message_too_large 1");
    let sent = writer.send(vec![message("results", "abc")]).await;
    assert_eq!(sent, Err(Error::TooLarge { index: 0, bytes: 3 }));
    writer.send(vec![message("results", "a")]).await.unwrap();
    writer.send(vec![]).await.unwrap();
}

#[tokio::test]
async fn writing_does_not_create_a_missing_topic() {
    let stage = Stage::new(&[("jobs", 1)]);
    let writer = stage.handle.writer().unwrap();
    let (sent, took) = timed(writer.send(vec![message("nowhere", "a")])).await;
    assert_eq!(sent, Err(Error::NoTopic("nowhere".to_owned())));
    assert!(took < SOON, "{took:?}");
}

#[tokio::test]
async fn a_permanent_refusal_is_distinguished_from_an_unreachable_broker() {
    let stage = Stage::new(&[("results", 1)]);
    stage.order("errors produce topic_authorization_failed 1");
    let sent = stage.handle.writer().unwrap().send(vec![message("results", "a")]).await;
    assert!(matches!(&sent, Err(Error::Refused(_))), "{sent:?}");
    assert!(!sent.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_transactional_writer_needs_the_progress_topic() {
    let stage = Stage::new(&[("results", 1)]);
    let opened = stage.handle.exact_writer("ours").await.map(|(_, standing)| standing);
    assert_eq!(opened, Err(Error::NoTopic("results.progress".to_owned())));
}

/// The mock broker only counts transactions. Their atomicity is tested with Apache Kafka.
#[tokio::test]
async fn a_transactional_writer_is_unusable_after_an_error() {
    let stage = Stage::new(&[("results", 1), ("results.progress", 1)]);
    let (mut writer, standing) = stage.handle.exact_writer("ours").await.unwrap();
    assert_eq!(standing.published_seq, None);
    writer.send(vec![message("results", "a"), message("results", "b")], 2).await.unwrap();
    writer.send(vec![], 2).await.unwrap();
    let mut reader = stage.reader("results", 0).await;
    assert_eq!(values(&read(&mut reader, 2).await), ["a", "b"]);
    stage.order("errors produce topic_authorization_failed 1");
    assert!(writer.send(vec![message("results", "c")], 3).await.is_err());
    let spent = writer.send(vec![message("results", "c")], 3).await.unwrap_err();
    assert!(spent.wants_new_client(), "{spent}");
}
