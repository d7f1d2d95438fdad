//! The children of jobs in the state.

use crate::basics::ids::JobId;
use crate::state::State;

impl State {
    /// The children that a change of this job can change.
    pub fn children(&self, parent: JobId) -> impl Iterator<Item = JobId> {
        // No job has the nil id.
        let links = self.index.children.keys_after(Some((parent, JobId([0; 16]))));
        links.take_while(move |(of, _)| *of == parent).map(|(_, child)| *child)
    }

    /// [`Self::children`] of all parents. A child occurs once for each of its parents.
    pub fn all_children(&self) -> impl Iterator<Item = JobId> {
        self.index.children.keys().map(|(_, child)| *child)
    }
}
