//! The ways in which prices keep a job waiting. Only the leader sees the bids that show them.

use std::collections::BTreeMap;

use ciro_domain::JobId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriceWait {
    /// All bids were above what the job offers.
    TooLow,
    ForCheaperWorker,
}

pub type PriceWaits = BTreeMap<JobId, PriceWait>;

/// No job has this id.
const SEPARATOR: JobId = JobId([0; 16]);

/// The ids of the jobs whose price is too low. The others follow after a separator.
pub fn encode(waits: &PriceWaits) -> Vec<u8> {
    let with = |wanted| waits.iter().filter(move |(_, wait)| **wait == wanted).map(|(id, _)| *id);
    let separator = with(PriceWait::ForCheaperWorker).next().map(|_| SEPARATOR);
    with(PriceWait::TooLow).chain(separator).chain(with(PriceWait::ForCheaperWorker)).flat_map(|id| id.0).collect()
}

pub fn decode(bytes: &[u8]) -> PriceWaits {
    let parts =
        bytes.as_chunks().0.split(|id| *id == SEPARATOR.0).zip([PriceWait::TooLow, PriceWait::ForCheaperWorker]);
    parts.flat_map(|(ids, wait)| ids.iter().map(move |id| (JobId(*id), wait))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_survive_and_too_low_alone_needs_no_separator() {
        let too_low = (JobId([2; 16]), PriceWait::TooLow);
        assert_eq!(encode(&[too_low].into()), [2; 16]);
        let for_cheaper = (JobId([1; 16]), PriceWait::ForCheaperWorker);
        for waits in [PriceWaits::new(), [for_cheaper].into(), [too_low, for_cheaper].into()] {
            assert_eq!(decode(&encode(&waits)), waits);
        }
    }
}
