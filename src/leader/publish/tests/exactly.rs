//! `exactly_once`, which needs a real broker: `CIRO_TEST_KAFKA=host:port cargo unit ciro-leader exactly -- --ignored`.

use ciro_domain::Command;
use ciro_domain::journal::Sink;
use ciro_kafka::{Error, PublishedSeq};

use super::delivery::{Bench, counted, until};
use super::fixture::outlet;
use crate::publish::batch::Batch;
use crate::publish::form::RecordForm;
use crate::publish::published_seq;
use crate::publish::record::RecordEncoder;

async fn bench() -> Bench {
    let bench = Bench::exactly_once(std::env::var("CIRO_TEST_KAFKA").unwrap()).await;
    let progress = bench.kafka.options().topics.progress();
    until("topics", async || bench.kafka.reader().unwrap().survey(&progress).await.is_ok()).await;
    bench
}

/// The name of the bench's journal in published sequence numbers.
fn journal(bench: &Bench) -> String {
    bench.term.context.client.read(published_seq::name)
}

/// Writes the published sequence number of another journal under this cluster's name.
async fn foreign(bench: &Bench, through: u64) {
    let (mut writer, _) = bench.kafka.exact_writer("another").await.unwrap();
    writer.send(vec![], through).await.unwrap();
}

/// Resets the published sequence number, which has the same effect as deleting the group.
async fn removed(bench: &Bench) {
    let (mut writer, standing) = bench.kafka.exact_writer("").await.unwrap();
    assert_eq!(standing.published_seq.unwrap().journal, "another");
    writer.send(vec![], 0).await.unwrap();
}

fn is_alarmed(bench: &Bench) -> bool {
    bench.kafka.view().alarms.iter().any(|alarm| alarm.detail.contains("nothing is published"))
}

fn results(bench: &Bench) -> String {
    bench.kafka.options().topics.results.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs CIRO_TEST_KAFKA"]
async fn records_that_a_dead_leader_committed_are_not_sent_again_and_the_published_seq_moves_the_cursor() {
    let bench = bench().await;
    bench.cancelled(0..100).await;
    // A predecessor that died after its transaction, before it moved the cursor.
    let (mut writer, standing) = bench.kafka.exact_writer(&journal(&bench)).await.unwrap();
    assert_eq!(standing.published_seq, None);
    let mut batch = Batch::after(0);
    while bench.term.context.client.read(|state| batch.extend(state)) {}
    let outlet = RecordEncoder { topics: bench.kafka.options().topics.clone(), ..outlet() };
    let messages: Vec<_> = batch.items.iter().map(|item| outlet.message(item, &RecordForm::Full)).collect();
    writer.send(messages[..60].to_vec(), 120).await.unwrap();

    bench.cancelled(100..150).await;
    bench.run_until_delivered().await;
    let records = bench.committed(&results(&bench), 150).await;
    let (counts, total) = (counted(&records), records.len());
    assert_eq!((counts.len(), total), (150, 150), "every record is there once");
    assert_eq!(writer.send(messages[..1].to_vec(), 120).await, Err(Error::Fenced), "the old writer is fenced");
    assert_eq!(bench.committed(&results(&bench), 150).await.len(), 150);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs CIRO_TEST_KAFKA"]
async fn a_fenced_leader_continues_with_a_new_writer() {
    let bench = bench().await;
    bench.cancelled(0..10).await;
    let mut fenced = false;
    bench
        .run_until("delivery", &bench.term, async || {
            if bench.cursor() == Some(20) && !fenced {
                drop(bench.kafka.exact_writer("").await.unwrap());
                fenced = true;
                bench.cancelled(10..20).await;
            }
            bench.cursor() == Some(40)
        })
        .await;
    let records = bench.committed(&results(&bench), 20).await;
    assert_eq!((counted(&records).len(), records.len()), (20, 20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs CIRO_TEST_KAFKA"]
async fn the_published_seq_of_another_journal_is_rejected_even_after_our_journal_grew_past_it() {
    let bench = bench().await;
    bench.cancelled(0..10).await;
    foreign(&bench, 30).await;
    bench.run_until("an alarm", &bench.term, async || is_alarmed(&bench)).await;
    bench.cancelled(10..40).await;
    assert_eq!(bench.newest(), 80);
    bench.run_until("the next leader's alarm", &bench.term, async || is_alarmed(&bench)).await;
    assert_eq!((bench.cursor(), bench.held(&results(&bench)).await), (Some(0), 0));

    removed(&bench).await;
    bench.run_until_delivered().await;
    let records = bench.committed(&results(&bench), 40).await;
    assert_eq!((counted(&records).len(), records.len()), (40, 40), "every record is there once, including the first");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs CIRO_TEST_KAFKA"]
async fn publishing_begins_once_the_published_seq_of_another_journal_is_removed() {
    let bench = bench().await;
    bench.cancelled(0..10).await;
    foreign(&bench, 1_000).await;
    let mut seen = false;
    bench
        .run_until("delivery", &bench.term, async || {
            if !seen && is_alarmed(&bench) {
                seen = true;
                removed(&bench).await;
            }
            bench.cursor() == Some(20) && bench.kafka.view().alarms.is_empty()
        })
        .await;
    assert!(seen);
    assert_eq!(counted(&bench.committed(&results(&bench), 10).await).len(), 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs CIRO_TEST_KAFKA"]
async fn a_leader_without_new_records_renews_the_published_seq() {
    let bench = bench().await;
    bench.cancelled(0..10).await;
    bench.submit(vec![Command::Delivered { sink: Sink::Kafka, through: 20 }]).await;
    let written = PublishedSeq { journal: journal(&bench), through: 20 };
    bench
        .run_until("the published sequence number", &bench.term, async || {
            bench.kafka.published_seq().await.is_ok_and(|standing| standing.published_seq.as_ref() == Some(&written))
        })
        .await;
    assert_eq!(bench.held(&results(&bench)).await, 0);
}
