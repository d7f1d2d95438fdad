//! Our own forms of those messages of Raft's library whose types change between its versions.
//!
//! Invariants
//!
//! * The bytes are the same in every release and at every feature level.
//! * A transfer of leadership overrides only the lease of the leader that asked for it.
//!
//! Deliberately absent: the library's hints about a conflict. Without them a leader finds the last common entry by
//! bisection.

use openraft::RaftTypeConfig;
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::types::{LogId, TypeConfig, Vote};

/// A candidate's request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(super) struct VoteWanted {
    vote: Vote,
    last: Option<LogId>,
    /// Whether the leader of the term before has told the candidate to stand.
    is_transfer: bool,
}

impl VoteWanted {
    pub fn from_raft(request: &VoteRequest<TypeConfig>) -> Self {
        Self { vote: request.vote, last: request.last_log_id, is_transfer: request.leadership_transfer_from.is_some() }
    }

    /// The request for a voter whose vote is `own`. The library wants to know which leader has asked for a transfer.
    /// A term has one leader, so that is the voter's leader exactly if the candidate stands for the next term.
    pub fn into_raft(self, own: Vote) -> VoteRequest<TypeConfig> {
        let is_next_term = own.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let leadership_transfer_from = (self.is_transfer && own.committed && is_next_term).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last, leadership_transfer_from }
    }
}

/// A member's answer to log entries or to a heartbeat.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Appended {
    Success,
    /// No release sends this variant. It keeps the numbers of the later ones.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl Appended {
    pub fn from_raft(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(*vote),
        }
    }

    /// The result of a request for the entries after `before` up to `last`; `None` if the answer does not fit it.
    pub fn into_raft(self, before: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<TypeConfig>> {
        match self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(_) => None,
            Self::Conflict => before.map(|log_id| Err(AppendError::Conflict { log_id, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// Whether the member has accepted the sender as its leader, even if their logs differ.
pub(super) fn follows<C: RaftTypeConfig>(result: &AppendResult<C>) -> bool {
    !matches!(result, Err(AppendError::HigherVote(_)))
}

#[cfg(test)]
mod tests {
    use ciro_domain::PeerId;

    use super::*;
    use crate::codec::{decode, encode};

    fn transfer_to_term_8() -> VoteRequest<TypeConfig> {
        let leadership_transfer_from = Some(Vote::new_committed(7, PeerId([1; 32])));
        VoteRequest { vote: Vote::new(8, PeerId([2; 32])), last_log_id: None, leadership_transfer_from }
    }

    fn received(request: &VoteRequest<TypeConfig>, own: Vote) -> VoteRequest<TypeConfig> {
        let bytes = encode(&VoteWanted::from_raft(request)).unwrap();
        decode::<VoteWanted>(&bytes).unwrap().into_raft(own)
    }

    /// The stored sample is no transfer, and `false` has the same byte as `None`.
    #[test]
    fn a_transfer_is_one_byte_as_in_the_first_release() {
        let request = transfer_to_term_8();
        let expected = encode(&(request.vote, request.last_log_id, true)).unwrap();
        assert_eq!(encode(&VoteWanted::from_raft(&request)).unwrap(), expected);
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_asked_for_it() {
        let (transfer, leader) = (transfer_to_term_8(), PeerId([1; 32]));
        assert_eq!(received(&transfer, Vote::new_committed(7, leader)), transfer);

        let others = [6, 8, u64::MAX].map(|term| Vote::new_committed(term, leader));
        for own in others.into_iter().chain([Vote::new(7, leader)]) {
            assert_eq!(received(&transfer, own).leadership_transfer_from, None, "{own}");
        }
        let election = VoteRequest::new(transfer.vote, None);
        assert_eq!(received(&election, Vote::new_committed(7, leader)), election);
    }

    #[test]
    fn a_higher_vote_keeps_its_bytes() {
        let vote = Vote::new(8, PeerId([2; 32]));
        let answer = Appended::from_raft(&Err(AppendError::HigherVote(vote)));
        assert_eq!(encode(&answer).unwrap(), encode(&(3u8, vote)).unwrap());
    }

    #[test]
    fn an_answer_that_does_not_fit_its_request_is_refused() {
        assert_eq!(Appended::Conflict.into_raft(None, None), None, "every log has the empty beginning");
        assert_eq!(Appended::PartialSuccess(None).into_raft(None, None), None);
    }
}
