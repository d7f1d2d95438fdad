//! Watches every node during a test.
//!
//! The applied index of a node, the number of its newest event and the delivery cursors must not go back while its
//! process runs. Two nodes at the same applied index must have the same state. Violations are recorded and reported at
//! the end of the test, with the values of both nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use serde_json::{Value, json};

use crate::harness::client::Client;

const EVERY: Duration = Duration::from_millis(50);

const APPLIED: &str = "applied_index";

#[derive(Clone)]
pub struct Observer {
    seen: Arc<Mutex<Seen>>,
    /// The number of starts of each node.
    incarnations: Arc<Vec<AtomicU64>>,
}

/// Values that must not decrease, by name.
type Marks = BTreeMap<String, u64>;

#[derive(Default)]
struct Seen {
    /// The highest value of each, by node and number of its start.
    highest: BTreeMap<(usize, u64), Marks>,
    /// The first state hash that was seen at an index, and the node that had it.
    hashes: BTreeMap<u64, (String, usize)>,
    broken: Vec<String>,
    samples: u64,
}

impl Observer {
    pub fn start(client: &Client, tasks: &Tasks) -> Self {
        let incarnations = Arc::new((0..client.nodes()).map(|_| AtomicU64::new(0)).collect());
        let observer = Self { seen: Arc::default(), incarnations };
        for node in 0..client.nodes() {
            let (observer, client) = (observer.clone(), client.clone());
            tasks.spawn_until_stopped("observe", async move {
                loop {
                    observer.look(&client, node).await;
                    tokio::time::sleep(EVERY).await;
                }
            });
        }
        observer
    }

    /// Counts a start of the node.
    pub fn count_start(&self, node: usize) {
        self.incarnations[node].fetch_add(1, Ordering::SeqCst);
    }

    /// How often the node was started.
    pub fn incarnation(&self, node: usize) -> u64 {
        self.incarnations[node].load(Ordering::SeqCst)
    }

    async fn look(&self, client: &Client, node: usize) {
        let incarnation = self.incarnations[node].load(Ordering::SeqCst);
        let Some(answer) = client.get_within(node, "/status", Duration::from_secs(2)).await else { return };
        if self.incarnations[node].load(Ordering::SeqCst) == incarnation && answer.status == 200 {
            self.lock().note(node, incarnation, &answer.body);
        }
    }

    /// The highest applied index of any node so far.
    pub fn highest(&self) -> u64 {
        self.lock().highest.values().filter_map(|marks| marks.get(APPLIED)).copied().max().unwrap_or(0)
    }

    /// All violations, and the number of samples.
    pub fn verdict(&self) -> (Vec<String>, u64) {
        let seen = self.lock();
        (seen.broken.clone(), seen.samples)
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seen {
    fn note(&mut self, node: usize, incarnation: u64, status: &Value) {
        let Some((applied, marks)) = marks(status) else {
            self.broken.push(format!("node {node} does not show all observed values: {status}"));
            return;
        };
        self.samples += 1;
        let highest = self.highest.entry((node, incarnation)).or_default();
        // A sink that was given up may begin anew, with a lower cursor.
        highest.retain(|name, _| marks.contains_key(name));
        for (name, mark) in marks {
            let highest = highest.entry(name.clone()).or_insert(mark);
            if mark < *highest {
                self.broken.push(format!("node {node} went back from {name} {highest} to {mark}"));
            }
            *highest = mark.max(*highest);
        }
        // The log begins at index 0. A node that has applied nothing shows that, too.
        if applied == 0 {
            return;
        }
        let hash = status["state_hash"].as_str().unwrap_or("none").to_owned();
        let (first, by) = self.hashes.entry(applied).or_insert_with(|| (hash.clone(), node));
        if *first != hash {
            self.broken.push(format!("at applied {applied} node {by} has state {first}, node {node} {hash}"));
        }
    }
}

/// The applied index, and all values that must not decrease.
fn marks(status: &Value) -> Option<(u64, Marks)> {
    let applied = status[APPLIED].as_u64()?;
    let mut marks = Marks::from([(APPLIED.to_owned(), applied), ("event".to_owned(), status["journal_seq"].as_u64()?)]);
    for (sink, cursor) in status["journal_cursors"].as_object()? {
        marks.insert(format!("cursor of {sink}"), cursor.as_u64()?);
    }
    Some((applied, marks))
}

#[test]
fn a_cursor_that_goes_back_is_found_unless_it_was_removed_before() {
    let mut seen = Seen::default();
    let mut show = |cursors: Value| {
        let status = json!({"applied_index": 7, "state_hash": "0x1", "journal_seq": 9, "journal_cursors": cursors});
        seen.note(0, 1, &status);
        seen.broken.clone()
    };
    for cursors in [json!({"kafka": 5}), json!({"kafka": 6}), json!({}), json!({"kafka": 2})] {
        assert_eq!(show(cursors), [""; 0]);
    }
    assert_eq!(show(json!({"kafka": 1})), ["node 0 went back from cursor of kafka 2 to 1"]);
}
