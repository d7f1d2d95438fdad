//! What a client should know about the checkpoints of its job, as sentences.

use super::Checkpoint;
use super::history::Gap;
use crate::Job;

impl Job {
    /// The last failed save, the checkpoints that were given up, and the files that a used one lacked.
    pub fn checkpoint_warnings(&self) -> Vec<String> {
        let failure = self.spec.save_notes().and_then(|notes| notes.failure.as_ref());
        let failure = failure.map(|it| format!("the last save of attempt {} has failed: {}", it.of.0, it.why));
        let given_up = self.spec.given_up_checkpoints().map(given_up);
        failure.into_iter().chain(given_up).chain(self.used_gaps()).collect()
    }

    /// The files that the checkpoints lacked from which attempts have continued.
    pub fn used_gaps(&self) -> impl Iterator<Item = String> {
        self.gaps_of_used_checkpoints().filter_map(used_gap)
    }

    /// What the log of an attempt says about the checkpoint that it starts from.
    pub fn notes_on_start(&self, attempt: u32) -> Vec<String> {
        let skipped = self.spec.checkpoints().iter().rev().take_while(|it| it.is_suspect).map(given_up);
        let gap = self.gaps_of_used_checkpoints().filter(|gap| gap.used_by == Some(attempt)).filter_map(used_gap);
        skipped.chain(gap).collect()
    }

    /// Without those that the job has given up: nothing rests on them.
    fn gaps_of_used_checkpoints(&self) -> impl Iterator<Item = &Gap> {
        let gaps = self.spec.save_notes().into_iter().flat_map(|notes| &notes.gaps);
        gaps.filter(|gap| self.spec.given_up_checkpoints().all(|it| it.id() != gap.of))
    }
}

fn given_up(Checkpoint { attempt, number, .. }: &Checkpoint) -> String {
    format!(
        "checkpoint {number} of attempt {attempt} was given up, because attempts failed to start from it: the job went \
         back to the one before it, or to its start"
    )
}

fn used_gap(gap: &Gap) -> Option<String> {
    let (attempt, names) = (gap.used_by?, &gap.names);
    Some(format!("attempt {attempt} continued from a checkpoint that had an earlier version, or none, of {names}"))
}
