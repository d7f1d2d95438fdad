//! Which published sequence numbers are accepted, and when the published sequence number is written.

use std::time::Duration;

use ciro_base::clock;
use ciro_domain::Digest;
use ciro_domain::apply::restore::Sinks;
use ciro_kafka::PublishedSeq;

use super::delivery::{Bench, SEND};
use super::fixture::{World, submit};
use crate::publish::published_seq::{name, through};
use crate::publish::sender::Sender;

fn mark(journal: &str, through: u64) -> Option<PublishedSeq> {
    Some(PublishedSeq { journal: journal.to_owned(), through })
}

#[test]
fn a_published_seq_of_another_journal_is_rejected_even_below_the_newest_entry() {
    let state = World::after((0..9).map(submit)).state;
    let ours = name(&state);
    assert_eq!(through(None, &state), Ok(0));
    assert_eq!(through(mark(&ours, 4).as_ref(), &state), Ok(4));
    for foreign in [mark("another", 4), mark("", 4), mark(&ours, 10)] {
        assert_eq!(through(foreign.as_ref(), &state), Err(9), "{foreign:?}");
    }
    assert_eq!(through(mark("", 0).as_ref(), &state), Ok(0), "an operator reset the published sequence number");
}

#[test]
fn a_restored_cluster_continues_after_the_published_seq_of_its_predecessor() {
    let old = World::after((0..9).map(submit)).state;
    // The old cluster published five more entries after the backup.
    let told = mark(&name(&old), 14);
    let mut new = World { state: old.restored(&Sinks::new(), 0, Digest::default()).unwrap() };
    assert_eq!(through(told.as_ref(), &new.state), Ok(9));
    assert_eq!(through(mark("another", 14).as_ref(), &new.state), Err(9));
    new.apply(vec![submit(20)]);
    assert_eq!(through(told.as_ref(), &new.state), Ok(14), "the new journal continues at much higher numbers");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_writer_renews_the_published_seq_at_once_and_then_daily() {
    const DAY: Duration = Duration::from_secs(24 * 3_600);
    let bench = Bench::with(&["jobs", "workers", "results", "results.progress"], SEND).await;
    let (mut sender, _) = Sender::exactly_once(&bench.kafka, "ours").await.unwrap();
    assert_eq!(
        sender.renewal_in(clock::instant()),
        Some(Duration::ZERO),
        "the age of the current published sequence number is unknown"
    );
    let before = clock::instant();
    sender.send(vec![], 7).await.unwrap();
    let after = clock::instant();
    assert!(sender.renewal_in(after) > Some(DAY - Duration::from_secs(60)));
    assert!(sender.renewal_in(before + DAY / 2) >= Some(DAY / 2), "once a day is enough, as it is kept for seven days");
    assert_eq!(sender.renewal_in(after + DAY), Some(Duration::ZERO));
    assert_eq!(Sender::at_least_once(&bench.kafka).unwrap().renewal_in(after + DAY), None);
}
