//! Progress that running attempts report. It is sent with heartbeats, and never enters the log.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::JobId;
use prost::Message;

use crate::wire;
use crate::wire::proto::mesh::v1 as proto;

/// Limit for the bytes of a message. Longer ones are cut.
const MESSAGE_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// `None`: not reported.
    pub permille: Option<u32>,
    pub message: String,
}

impl Progress {
    /// Limit for the encoded progress of all attempts in a heartbeat. With it, a heartbeat with the maximum number of
    /// attempts stays within gossip's size limit.
    pub const BYTES_MAX: usize = 24 * 1024;

    /// Creates a progress report with a printable message of limited length. `None` if it is empty.
    pub fn new(permille: Option<u32>, message: &str) -> Option<Self> {
        let message = printable(message, MESSAGE_MAX);
        let permille = permille.map(|permille| permille.min(1_000));
        (permille.is_some() || !message.is_empty()).then_some(Self { permille, message })
    }

    /// Encoded size of one report in a heartbeat, with tag and length.
    pub fn size_in_heartbeat(said: &proto::AttemptProgress) -> usize {
        said.encoded_len() + 3
    }

    pub fn to_proto(&self, (job, attempt): (JobId, u32)) -> proto::AttemptProgress {
        proto::AttemptProgress {
            attempt: Some(wire::attempt_ref(job, attempt)),
            permille: self.permille,
            message: self.message.clone(),
        }
    }
}

/// The start of a worker's text, without control characters.
pub fn printable(text: &str, most_bytes: usize) -> String {
    let mut size = 0;
    let fits = |char: &char| {
        size += char.len_utf8();
        size <= most_bytes
    };
    let text: String = text.chars().map(|char| if char.is_control() { ' ' } else { char }).take_while(fits).collect();
    text.trim().to_owned()
}

/// Decodes the progress of the attempts in `running`. `None` if an attempt is malformed, or if the total exceeds the
/// limit for a heartbeat.
pub(super) fn from_proto(
    from: Vec<proto::AttemptProgress>,
    running: &[(JobId, u32)],
) -> Option<BTreeMap<(JobId, u32), Progress>> {
    if from.iter().map(Progress::size_in_heartbeat).sum::<usize>() > Progress::BYTES_MAX {
        return None;
    }
    let running: BTreeSet<_> = running.iter().collect();
    let parse = |said: proto::AttemptProgress| {
        let key = wire::parse_attempt(said.attempt.as_ref())?;
        Some((key, Progress::new(said.permille, &said.message)))
    };
    let all = from.into_iter().map(parse).collect::<Option<Vec<_>>>()?;
    let known = all.into_iter().filter(|(key, _)| running.contains(key));
    Some(known.filter_map(|(key, progress)| Some((key, progress?))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_messages_are_cleaned_and_limited() {
        let key = (JobId([1; 16]), 2);
        let said = Progress { permille: Some(9_999), message: format!("\u{1b}[31m{}", "x".repeat(20_000)) };
        let heard = from_proto(vec![said.to_proto(key)], &[key]).unwrap();
        let heard = &heard[&key];
        assert_eq!(heard.permille, Some(1_000));
        assert!(heard.message.len() <= MESSAGE_MAX && heard.message.starts_with("[31mxx"), "{heard:?}");
        let nothing = Progress { permille: None, message: "\n".to_owned() };
        assert!(from_proto(vec![nothing.to_proto(key)], &[key]).unwrap().is_empty());
        assert!(from_proto(vec![proto::AttemptProgress::default()], &[]).is_none(), "progress without an attempt");
    }

    #[test]
    fn progress_in_a_heartbeat_is_limited_to_its_attempts_and_size() {
        let key = |n: u128| (JobId(n.to_be_bytes()), 1);
        let said = |n| Progress::new(Some(5), &"x".repeat(128)).unwrap().to_proto(key(n));
        let heard = from_proto(vec![said(1), said(2), said(3)], &[key(2), key(9)]).unwrap();
        assert_eq!(heard.into_keys().collect::<Vec<_>>(), [key(2)], "progress of other attempts must be dropped");
        let most = (Progress::BYTES_MAX / Progress::size_in_heartbeat(&said(1))) as u128;
        let running: Vec<_> = (0..=most).map(key).collect();
        assert_eq!(from_proto((0..most).map(said).collect(), &running).unwrap().len() as u128, most);
        assert!(from_proto((0..=most).map(said).collect(), &running).is_none(), "more than a worker sends");
    }
}
