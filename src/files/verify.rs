//! Checks all copies of a file on demand. Each member reads its whole copy, and repairs it if it must.

use ciro_base::wire;
use ciro_base::wire::proto::mesh::v1::VerifyCopy;
use ciro_base::wire::proto::mesh::v1::file_request::Body;
use ciro_domain::NodeId;
use ciro_domain::files::FileRef;
use futures::future::join_all;
use tokio::time::timeout;

use super::Files;
use super::copies::ANSWER_AFTER;
use super::download::outcome_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    Intact,
    /// It was damaged or missing, and is intact now.
    Repaired,
    Checking,
    /// The member could not get an intact copy now, for example for lack of room.
    Missing,
    Lost,
    /// The member does not answer.
    Unknown,
}

impl CopyState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Intact => "intact",
            Self::Repaired => "repaired",
            Self::Checking => "checking",
            Self::Missing => "missing",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }

    fn of(code: &str) -> Self {
        let known = [Self::Intact, Self::Repaired, Self::Checking, Self::Missing, Self::Lost];
        known.into_iter().find(|state| state.as_str() == code).unwrap_or(Self::Unknown)
    }
}

impl Files {
    /// The state of each member's copy. With `begin` the members check their copies; without, they only say how far an
    /// earlier check is.
    pub async fn verify(&self, file: FileRef, begin: bool) -> Vec<(NodeId, CopyState)> {
        let ask = async |member| {
            let question = Body::Verify(VerifyCopy { file: Some(wire::file_to_proto(file)), begin });
            let reply = if self.0.mesh.is_connected(member) { self.ask(member, question).await } else { None };
            (member, reply.map_or(CopyState::Unknown, |reply| CopyState::of(&reply.code)))
        };
        let others = join_all(self.other_members().into_iter().map(ask));
        let (own, mut all) = tokio::join!(self.verify_own(file, begin), others);
        all.push((self.0.mesh.id(), own));
        all.sort_by_key(|(member, _)| *member);
        all
    }

    pub(super) async fn verify_own(&self, file: FileRef, begin: bool) -> CopyState {
        let check = async {
            if begin {
                self.0.disk.forget_check(file.sha256);
                let _ = self.copy(file, None).await;
            } else if let Some(outcome) = self.0.downloads.of(file.sha256) {
                let _ = outcome_of(outcome).await;
            }
        };
        if timeout(ANSWER_AFTER, check).await.is_err() {
            return CopyState::Checking;
        }
        match self.0.disk.recent_check(file) {
            Some(check) if check.was_repaired => CopyState::Repaired,
            // The check may be old by now, if another member's took long.
            _ if self.0.disk.has(file) => CopyState::Intact,
            _ if self.counts_as_lost(file.sha256) => CopyState::Lost,
            _ => CopyState::Missing,
        }
    }
}
