//! Reading: the returned records, where reading begins, and offsets that do not exist.

use super::*;

#[tokio::test]
async fn records_come_back_byte_for_byte() {
    let stage = Stage::new(&[("jobs", 1)]);
    let bytes: Vec<u8> = (0..=255).collect();
    let cases = [
        (Some(bytes.clone()), Some(bytes.clone()), vec![header("a", Some(&bytes)), header("a", Some(b"again"))]),
        (None, None, vec![]),
        (Some(vec![]), Some(vec![]), vec![header("empty", Some(b"")), header("null", None)]),
        (None, Some(vec![0; 300_000]), vec![header("Größe", Some(b"x"))]),
    ];
    let messages = cases.iter().map(|(key, value, headers)| Message {
        topic: "jobs".to_owned(),
        partition: Some(0),
        key: key.clone(),
        value: value.clone(),
        headers: headers.clone(),
    });
    stage.handle.writer().unwrap().send(messages.collect()).await.unwrap();

    let mut reader = stage.reader("jobs", 0).await;
    let records = read(&mut reader, cases.len()).await;
    assert_eq!(records.len(), cases.len());
    for (n, (record, (key, value, headers))) in records.iter().zip(&cases).enumerate() {
        assert_eq!((record.partition.clone(), record.offset), (partition("jobs", 0), n as u64));
        assert_eq!((&record.key, &record.value, &record.headers), (key, value, headers), "record {n}");
        assert!(record.timestamp_ms.is_some_and(|ms| ms.abs_diff(clock::now().0) < 600_000), "{record:?}");
        assert_eq!(record.unreadable_headers, 0);
    }
}

#[tokio::test]
async fn records_are_read_however_they_are_compressed() {
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
    let stage = Stage::new(&[("jobs", 1)]);
    // Long enough to be compressed: short records are sent uncompressed.
    let codecs = ["none", "gzip", "snappy", "lz4", "zstd"].map(|codec| (codec, codec.repeat(1_000)));
    for (codec, value) in &codecs {
        let mut config = super::super::settings::producer(stage.handle.options());
        let producer: BaseProducer = config.set("compression.type", *codec).create().unwrap();
        producer.send(BaseRecord::<(), str>::to("jobs").partition(0).payload(value)).unwrap();
        producer.flush(SOON).unwrap();
    }
    let mut reader = stage.reader("jobs", 0).await;
    assert_eq!(values(&read(&mut reader, codecs.len()).await), codecs.map(|(_, value)| value));
}

#[tokio::test]
async fn the_number_of_headers_is_bounded_and_empty_ones_count() {
    let stage = Stage::new(&[("jobs", 1)]);
    let with = |count| Message { headers: vec![header("h", None); count], ..message("jobs", "a") };
    stage.handle.writer().unwrap().send(vec![with(HEADERS_MAX), with(HEADERS_MAX + 1)]).await.unwrap();
    let mut reader = stage.reader("jobs", 0).await;
    let records = read(&mut reader, 2).await;
    let counts: Vec<_> = records.iter().map(|record| (record.headers.len(), record.unreadable_headers)).collect();
    assert_eq!(counts, [(HEADERS_MAX, 0), (0, HEADERS_MAX + 1)]);
    assert!(!records[0].has_too_many_headers() && records[1].has_too_many_headers());
    assert!(records[0].size() > HEADERS_MAX * size_of::<Header>(), "{}", records[0].size());
}

#[tokio::test]
async fn reading_begins_at_the_assigned_offset() {
    let stage = Stage::new(&[("jobs", 2)]);
    stage.produce("jobs", 0..10).await;
    let mut reader = stage.reader("jobs", 7).await;
    assert_eq!(values(&read(&mut reader, 3).await), ["7", "8", "9"]);
    assert!(read_once(&mut reader, 10, 1 << 20, Duration::from_millis(200)).await.is_empty());
    reader.assign(&[(partition("jobs", 0), 2), (partition("jobs", 1), 0)]).await.unwrap();
    let mut records = read_once(&mut reader, 1, 1 << 20, Duration::ZERO).await;
    let next = 2 + records.len() as u64;
    assert_eq!(reader.positions()[&partition("jobs", 0)], next, "the old position is replaced");
    records.extend(read(&mut reader, 3 - records.len()).await);
    assert_eq!(values(&records), ["2", "3", "4"]);
    assert_eq!(reader.positions()[&partition("jobs", 0)], 5);
    // Records that were fetched but not returned are dropped.
    reader.assign(&[(partition("jobs", 0), 9)]).await.unwrap();
    assert_eq!(values(&read(&mut reader, 1).await), ["9"]);
}

#[tokio::test]
async fn a_batch_is_bounded_in_records_and_bytes() {
    let stage = Stage::new(&[("jobs", 1)]);
    stage.produce("jobs", 100..200).await;
    let mut reader = stage.reader("jobs", 0).await;
    fills(&mut reader, (5, 1 << 20), 5).await;
    // Each value has 3 bytes, and no more are returned once 7 are reached.
    fills(&mut reader, (100, 7), 3).await;
}

/// Reads until a batch has `most` records. Earlier batches may have fewer: if the writer was delayed, it sent the
/// records in several requests, and they are returned in the same portions.
async fn fills(reader: &mut Reader, (records, bytes): (usize, usize), most: usize) {
    loop {
        let count = read_once(reader, records, bytes, SOON).await.len();
        assert!((1..=most).contains(&count), "{count} records, at most {most}");
        if count == most {
            return;
        }
    }
}

#[tokio::test]
async fn a_paused_partition_resumes_where_it_stopped() {
    let stage = Stage::new(&[("jobs", 1)]);
    stage.produce("jobs", 0..10).await;
    let mut reader = stage.reader("jobs", 0).await;
    assert_eq!(read(&mut reader, 4).await.len(), 4);
    reader.pause(&[partition("jobs", 0)]).await.unwrap();
    stage.produce("jobs", 10..12).await;
    assert!(read_once(&mut reader, 10, 1 << 20, Duration::from_millis(500)).await.is_empty());
    reader.resume(&[partition("jobs", 0)]).await.unwrap();
    let rest: Vec<String> = (4..12).map(|n| n.to_string()).collect();
    assert_eq!(values(&read(&mut reader, 8).await), rest);
}

#[tokio::test]
async fn a_cancelled_read_loses_no_records() {
    let stage = Stage::new(&[("jobs", 1)]);
    let mut reader = stage.reader("jobs", 0).await;
    for round in 0..5 {
        let waiting = tokio::time::timeout(Duration::from_millis(30), read_once(&mut reader, 10, 1 << 20, SOON));
        let (_, given_up) = tokio::join!(stage.produce("jobs", round * 10..round * 10 + 10), waiting);
        if let Ok(records) = given_up {
            // The read was faster than the timeout. That proves nothing, but no record may be lost either.
            let left = 10 - records.len();
            assert_eq!(read(&mut reader, left).await.len(), left);
        } else {
            let expected: Vec<String> = (round * 10..round * 10 + 10).map(|n| n.to_string()).collect();
            assert_eq!(values(&read(&mut reader, 10).await), expected);
        }
    }
}

#[tokio::test]
async fn an_offset_out_of_range_is_reported_with_its_partition_and_stops_no_other() {
    let stage = Stage::new(&[("jobs", 2)]);
    stage.produce("jobs", 0..3).await;
    let mut reader = stage.handle.reader().unwrap();
    reader.assign(&[(partition("jobs", 0), 0), (partition("jobs", 1), 1_000)]).await.unwrap();
    let (mut records, mut error) = (vec![], None);
    let until = clock::instant() + SOON;
    while (records.len() < 3 || error.is_none()) && clock::instant() < until {
        match reader.read(10, 1 << 20, Duration::from_secs(1)).await {
            Ok(more) => records.extend(more),
            Err(found) => error = Some(found),
        }
    }
    assert_eq!(values(&records), ["0", "1", "2"]);
    let wanted = Error::OutOfRange { partition: partition("jobs", 1), next: 1_000, low: 0, high: 0 };
    assert_eq!(error, Some(wanted.clone()));
    assert_eq!(wanted.to_string(), "offset 1000 of jobs/1 is outside of 0 to 0");
    assert!(!wanted.is_retryable());
}

#[tokio::test]
async fn an_offset_out_of_range_is_reported_despite_errors_and_cancelled_reads() {
    let stage = Stage::new(&[("jobs", 1)]);
    // The partition is found by its offsets, and for a while the broker does not answer for those.
    stage.order("errors list_offsets kafka_storage_error 10000");
    let mut reader = stage.reader("jobs", 1_000).await;
    let unknown = wrong(&mut reader).await;
    assert!(unknown.is_retryable(), "{unknown}");
    stage.order("clear list_offsets");
    // Now the broker answers, but the caller stops waiting.
    stage.order("rtt 500");
    let hasty = tokio::time::timeout(Duration::from_millis(50), reader.read(1, 1, SOON)).await;
    assert!(hasty.is_err(), "{hasty:?}");
    stage.order("rtt 0");
    let wanted = Error::OutOfRange { partition: partition("jobs", 0), next: 1_000, low: 0, high: 0 };
    assert_eq!(wrong(&mut reader).await, wanted);
}

#[tokio::test]
async fn replaced_records_are_not_skipped() {
    let stage = Stage::new(&[("jobs", 2)]);
    stage.produce("jobs", 0..8).await;
    let mut reader = stage.handle.reader().unwrap();
    read_two_more(&mut reader, &partition("jobs", 0), 8).await;
    // The next leader never had records 8 and 9, which were read, and writes others in their place.
    stage.order("leader jobs 0 1");
    stage.produce("jobs", 100..104).await;
    reader.renew().unwrap();
    reader.assign(&[(partition("jobs", 0), 10), (partition("jobs", 1), 0)]).await.unwrap();
    let wanted = Error::Truncated { partition: partition("jobs", 0), next: 10, from: 8 };
    assert_eq!(wrong(&mut reader).await, wanted);
    // An operator decides to continue with these records, or after them.
    for (at, values_there) in [(8, vec!["100", "101", "102", "103"]), (10, vec!["102", "103"])] {
        reader.assign(&[(partition("jobs", 0), at)]).await.unwrap();
        assert_eq!(values(&read(&mut reader, values_there.len()).await), values_there);
    }
}

#[tokio::test]
async fn a_new_reader_notices_replaced_records_by_the_epoch_of_the_earlier_one() {
    let stage = Stage::new(&[("jobs", 1)]);
    stage.produce("jobs", 0..8).await;
    let mut earlier = stage.reader("jobs", 0).await;
    read(&mut earlier, 8).await;
    let (behind, epoch) = earlier.epoch(&partition("jobs", 0)).unwrap();
    assert_eq!(behind, 8);
    // The earlier reader also read records 8 and 9, which the next leader of the partition never had.
    stage.order("leader jobs 0 1");
    stage.produce("jobs", 100..104).await;
    let mut reader = stage.handle.reader().unwrap();
    reader.learn_epoch(&partition("jobs", 0), 10, epoch);
    reader.assign(&[(partition("jobs", 0), 10)]).await.unwrap();
    let wanted = Error::Truncated { partition: partition("jobs", 0), next: 10, from: 8 };
    assert_eq!(wrong(&mut reader).await, wanted);
}

#[tokio::test]
async fn a_change_of_partition_leader_without_loss_is_no_error() {
    let stage = Stage::new(&[("jobs", 1)]);
    stage.produce("jobs", 0..8).await;
    let mut reader = stage.reader("jobs", 0).await;
    read(&mut reader, 8).await;
    stage.order("leader jobs 0 1");
    stage.produce("jobs", 8..12).await;
    reader.renew().unwrap();
    reader.assign(&[(partition("jobs", 0), 8)]).await.unwrap();
    assert_eq!(values(&read(&mut reader, 4).await), ["8", "9", "10", "11"]);
}

#[tokio::test]
async fn partitions_are_read_while_another_has_no_leader() {
    let stage = Stage::new(&[("jobs", 2), ("workers", 1), ("results", 1), ("jobs.dlq", 1)]);
    stage.produce("jobs", 0..3).await;
    stage.order("leader jobs 1 none");
    let seen = view(&stage.handle, |view| view.last_error.is_some()).await;
    assert_eq!((seen.state, seen.last_error.as_deref()), (State::Connected, Some("no leader for jobs/1")));
    assert_eq!((seen.high(&partition("jobs", 0)), seen.high(&partition("jobs", 1))), (Some(3), None));
    let mut reader = stage.reader("jobs", 0).await;
    let survey = reader.survey("jobs").await.unwrap();
    assert_eq!(survey.partitions.iter().map(|watermarks| watermarks.partition.number).collect::<Vec<_>>(), [0]);
    assert_eq!(read(&mut reader, 3).await.len(), 3);
    stage.order("leader jobs 1 1");
    view(&stage.handle, |view| view.last_error.is_none() && view.high(&partition("jobs", 1)) == Some(0)).await;
}

/// Reads until there is an error.
async fn wrong(reader: &mut Reader) -> Error {
    let until = clock::instant() + SOON;
    while clock::instant() < until {
        if let Err(error) = reader.read(1, 1, Duration::from_secs(1)).await {
            return error;
        }
    }
    panic!("there was no error")
}

#[tokio::test]
async fn a_missing_topic_is_distinguished_from_an_unreachable_broker() {
    let stage = Stage::new(&[("jobs", 3)]);
    let reader = stage.handle.reader().unwrap();
    assert_eq!(reader.survey("nowhere").await, Err(Error::NoTopic("nowhere".to_owned())));
    let seen = view(&stage.handle, |view| view.state == State::Connected).await;
    assert_eq!(seen.missing, ["workers", "results", "jobs.dlq"]);
    assert_eq!(seen.last_error.as_deref(), Some("topics workers, results, jobs.dlq do not exist"));

    stage.produce("jobs", 0..5).await;
    let survey = reader.survey("jobs").await.unwrap();
    assert_eq!(Some(survey.cluster_id), seen.cluster_id);
    let watermarks: Vec<_> = survey.partitions.iter().map(|m| (m.partition.number, m.low, m.high)).collect();
    assert_eq!(watermarks, [(0, 0, 5), (1, 0, 0), (2, 0, 0)]);
    view(&stage.handle, |view| view.high(&partition("jobs", 0)) == Some(5)).await;
}

#[tokio::test]
async fn missing_topics_are_created_if_configured() {
    let broker = Broker::start(1, &[]).unwrap();
    let (handle, tasks) = connect(Options { create_topics: true, ..options(&broker.bootstrap_servers()) });
    let seen = view(&handle, |view| view.state == State::Connected && view.missing.is_empty()).await;
    assert_eq!(seen.last_error, None);
    assert!(seen.high(&partition("jobs.dlq", 0)).is_some());
    tasks.cancel();
}

#[tokio::test]
async fn group_offsets_are_committed_for_dashboards() {
    use rdkafka::consumer::{BaseConsumer, Consumer};
    use rdkafka::{Offset, TopicPartitionList};
    let stage = Stage::new(&[("jobs", 1)]);
    let mut reader = stage.reader("jobs", 0).await;
    let config = super::super::settings::consumer(stage.handle.options(), Some("test.intake"));
    let dashboard: BaseConsumer = config.create().unwrap();
    let until = clock::instant() + SOON;
    loop {
        reader.note_offsets(&[(partition("jobs", 0), 42)]).await.unwrap();
        // The commit's callback runs while reading.
        read_once(&mut reader, 1, 1, Duration::from_millis(50)).await;
        let mut list = TopicPartitionList::new();
        list.add_partition("jobs", 0);
        let noted = dashboard.committed_offsets(list, SOON).unwrap();
        if noted.find_partition("jobs", 0).unwrap().offset() == Offset::Offset(42) {
            break;
        }
        assert!(clock::instant() < until, "{noted:?}");
    }
}

/// `cargo unit ciro-kafka --release -- --ignored --nocapture`
#[tokio::test]
#[ignore = "a measurement"]
async fn throughput_of_writing_and_reading() {
    const COUNT: usize = 12_000;
    let stage = Stage::new(&[("jobs", 1)]);
    let writer = stage.handle.writer().unwrap();
    let batch = |from: usize| (from..from + 1_000).map(|n| message("jobs", &format!("{n:0300}"))).collect();
    let (_, out) = timed(async {
        for from in (0..COUNT).step_by(1_000) {
            writer.send(batch(from)).await.unwrap();
        }
    })
    .await;
    let mut reader = stage.reader("jobs", 0).await;
    let (records, back) = timed(read(&mut reader, COUNT)).await;
    let rate = |took: Duration| COUNT as f64 / took.as_secs_f64();
    println!("{} of 300 bytes: out {:.0}/s, in {:.0}/s", records.len(), rate(out), rate(back));
    assert_eq!(records.len(), COUNT);
}
