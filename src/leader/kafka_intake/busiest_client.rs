//! Names the client whose unfinished jobs block intake.

use std::collections::BTreeMap;

use ciro_domain::State;
use ciro_domain::jobs::job::Source;

/// The text of the alarm: names the client with the most unfinished jobs from Kafka.
pub(super) fn describe(state: &State, active: usize) -> String {
    let mut clients = BTreeMap::<Option<&str>, usize>::new();
    for job in state.active_jobs_after(None).filter(|job| job.source == Source::Kafka) {
        *clients.entry(job.spec.client_address.as_deref()).or_default() += 1;
    }
    let (client, most) = clients.into_iter().max_by_key(|(_, jobs)| *jobs).unwrap_or_default();
    let client = client.map_or("without client_address".to_owned(), |address| format!("of client {address}"));
    format!(
        "reading is paused: {active} jobs from Kafka are unfinished, and none has ended for some time. {most} of them \
         are {client}: find out why they do not end (`job explain`), or cancel them"
    )
}
