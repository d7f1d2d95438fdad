//! The leader counts the copies of every file, from what each member says that it lacks.
//!
//! The count also tells each member which of its lost files another one has, and how many files are scarce.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_base::wire::proto::mesh::v1::{CheckCopies, FileReply};
use ciro_base::{clock, wire};
use ciro_consensus::ScarceFiles;
use ciro_domain::files::is_majority;
use ciro_domain::{Digest, NodeId};
use futures::future::join_all;

use super::Files;

/// The interval of counts, and that during a change of the members, which waits for them.
const COUNT_EVERY: Duration = Duration::from_secs(3);
const COUNT_IN_CHANGE_EVERY: Duration = Duration::from_millis(500);

/// The files that a member lacks.
pub(super) struct Report {
    /// Sorted.
    pub lacking: Vec<Digest>,
    /// Any file after the last one may be lacking too.
    pub lacks_more: bool,
}

impl Report {
    fn of(reply: &FileReply) -> Self {
        Self { lacking: reply.lacking.iter().filter_map(|it| wire::digest(it)).collect(), lacks_more: reply.lacks_more }
    }

    fn has(&self, sha256: Digest) -> bool {
        let is_beyond = self.lacks_more && self.lacking.last().is_none_or(|last| *last < sha256);
        !is_beyond && self.lacking.binary_search(&sha256).is_err()
    }
}

#[derive(Default)]
pub(super) struct Census {
    pub scarce: ScarceFiles,
    /// For each member, the files that it lacks and another one has.
    pub offered: BTreeMap<NodeId, Vec<Digest>>,
}

impl Census {
    /// A member without a report counts as having nothing.
    pub fn take(files: &[Digest], voters: &BTreeSet<NodeId>, reports: &BTreeMap<NodeId, Report>) -> Self {
        let holders = |sha256| reports.iter().filter(move |(_, report)| report.has(sha256)).map(|(member, _)| *member);
        let mut scarce = ScarceFiles::default();
        for sha256 in files {
            let holders: BTreeSet<NodeId> = holders(*sha256).collect();
            scarce.below_majority += u64::from(!is_majority(&holders, voters));
            scarce.without_copy += u64::from(holders.is_empty());
        }
        let offered = reports.iter().map(|(member, report)| {
            (*member, report.lacking.iter().copied().filter(|sha256| holders(*sha256).next().is_some()).collect())
        });
        Self { scarce, offered: offered.collect() }
    }

    fn question_for(&self, member: NodeId) -> CheckCopies {
        let ScarceFiles { below_majority, without_copy } = self.scarce;
        CheckCopies {
            offered: to_proto(self.offered.get(&member).map_or(&[], Vec::as_slice)),
            below_majority,
            without_copy,
        }
    }
}

fn to_proto(digests: &[Digest]) -> Vec<Bytes> {
    digests.iter().map(|sha256| Bytes::copy_from_slice(&sha256.0)).collect()
}

impl Files {
    pub(super) async fn count_copies(&self) {
        let client = &self.0.client;
        let (mut census, mut counted_at) = (Census { scarce: client.scarce_files(), ..Census::default() }, None);
        loop {
            let is_changing =
                client.wants_count_of_copies() || client.read(|state| state.members().in_flight().is_some());
            let is_due = is_changing || counted_at.is_none_or(|at: std::time::Instant| at.elapsed() >= COUNT_EVERY);
            // Before its inventory is current, this node would seem to lack every file.
            let is_current = self.0.inventory.lock().is_current();
            if is_due && is_current && client.read(|state| state.files().are_any_on_members()) {
                let began = clock::instant();
                census = self.take_census(&census).await;
                client.record_scarce_files(census.scarce);
                client.note_copies_counted(began);
                counted_at = Some(clock::instant());
            }
            clock::tick(COUNT_IN_CHANGE_EVERY).await;
        }
    }

    async fn take_census(&self, last: &Census) -> Census {
        let (own, mesh) = (self.0.mesh.id(), &self.0.mesh);
        let ask = async |member| Some((member, self.ask(member, Body::CheckCopies(last.question_for(member))).await?));
        let connected = self.other_members().into_iter().filter(|member| mesh.is_connected(*member));
        let mut replies: Vec<(NodeId, FileReply)> = join_all(connected.map(ask)).await.into_iter().flatten().collect();
        replies.push((own, self.answer_check(&last.question_for(own))));
        // A member that does not know this one yet answers with a code.
        replies.retain(|(_, reply)| reply.code.is_empty());
        replies.iter().for_each(|(member, reply)| self.0.client.record_file_copies(*member, reply.complete_through));
        let reports = replies.iter().map(|(member, reply)| (*member, Report::of(reply))).collect();
        let state = self.0.client.view();
        let count = move || Census::take(&state.files().digests_on_members(), &state.members().voters(), &reports);
        self.0.tasks.spawn_blocking(count).await.unwrap_or_default()
    }

    /// Answers the leader's count.
    pub(super) fn answer_check(&self, question: &CheckCopies) -> FileReply {
        let CheckCopies { below_majority, without_copy, .. } = *question;
        self.0.client.record_scarce_files(ScarceFiles { below_majority, without_copy });
        question.offered.iter().filter_map(|it| wire::digest(it)).for_each(|sha256| self.ask_again(sha256));
        if self.0.client.read(|state| state.members().in_flight().is_some()) {
            self.0.repair.wake();
        }
        let Report { lacking, lacks_more } = self.0.inventory.lock().report();
        let complete_through = self.0.repair.complete_through();
        FileReply { complete_through, lacking: to_proto(&lacking), lacks_more, ..FileReply::default() }
    }
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;

    #[test]
    fn only_known_copies_on_voters_count_towards_a_majority() {
        let (file, member) = (|n| Digest([n; 32]), |n| PeerId([n; 32]));
        let lacks =
            |files: &[u8], lacks_more| Report { lacking: files.iter().copied().map(file).collect(), lacks_more };
        // Voter 3 does not answer, and 4 is a learner.
        let reports =
            [(member(1), lacks(&[2, 3, 4], false)), (member(2), lacks(&[3, 4], true)), (member(4), lacks(&[4], false))];
        let census = Census::take(&[1, 2, 3, 4, 5].map(file), &[1, 2, 3].map(member).into(), &reports.into());
        assert_eq!(census.scarce, ScarceFiles { below_majority: 4, without_copy: 1 });
        assert_eq!(census.offered[&member(1)], [2, 3].map(file));
    }
}
