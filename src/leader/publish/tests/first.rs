//! A Kafka cluster that is new to this cluster: enabled for the first time, or another one at the same address.

use ciro_base::wire::proto::kafka::v1 as proto;
use ciro_domain::Command;
use ciro_domain::state::archive::Retain;

use super::delivery::{Bench, as_message, counted};
use super::fixture::{assign, complete, decoded, ingest, job, letter, register, submit};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_archived_before_kafka_was_enabled_are_published_with_all_details() {
    let bench = Bench::new().await;
    bench.submit(vec![Command::Retain(Retain::Hold { hot: 2, batch: 2 }), register(1)]).await;
    for n in 0..8 {
        bench.submit(vec![submit(n), assign(n, 1, 1), complete(n, 1, 1, &n.to_be_bytes())]).await;
    }
    let left = |n| bench.term.context.client.read(|state| state.job(job(n)).is_none() && state.remembers(job(n)));
    assert!(left(0) && !left(7), "some jobs are in the archive, some in memory");

    bench.run_until_delivered().await;
    let results = bench.records("results").await;
    let results: Vec<proto::JobResult> = results.iter().map(|record| decoded(&as_message(record))).collect();
    assert!(results.iter().all(|result| !result.details_missing && result.receipt.is_some()), "{results:?}");
    let mut outputs: Vec<_> = results.into_iter().filter_map(|result| result.outcome?.output).collect();
    outputs.sort();
    assert_eq!(outputs, (0..8_u64).map(|n| n.to_be_bytes().to_vec()).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_kafka_cluster_gets_nothing_until_an_operator_decides() {
    let bench = Bench::new().await;
    // Jobs were taken from a Kafka cluster called "one", and another one answers.
    bench.submit(vec![ingest("one", letter(5, vec![]))]).await;
    bench.cancelled(0..10).await;
    let mut decided = false;
    bench
        .run_until("delivery", &bench.term, async || {
            let alarms = bench.kafka.view().alarms;
            if !decided && alarms.iter().any(|alarm| alarm.detail.contains("events are for one")) {
                assert_eq!((bench.cursor(), bench.held("results").await), (Some(0), 0));
                bench.submit(vec![Command::ResetIntake { cluster: bench.cluster_id().await }]).await;
                decided = true;
            }
            bench.cursor() == Some(bench.newest()) && bench.kafka.view().alarms.is_empty()
        })
        .await;
    assert!(decided);
    let results = bench.records("results").await;
    assert_eq!((counted(&results).len(), results.len()), (10, 10));
}
