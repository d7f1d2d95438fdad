//! Looks up the parents of a submission, because `apply` cannot read the archive: see [`EndedParent`].

use std::collections::HashMap;

use ciro_base::tasks::Tasks;
use ciro_domain::files::Owner;
use ciro_domain::jobs::dependencies::EndedParent;
use ciro_domain::jobs::messages::Submit;
use ciro_domain::journal::kafka::IntakeItem;
use ciro_domain::{Command, Job, JobId};

use crate::Unreadable;
use crate::handle::Handle;

/// A parent that has ended, with its owner.
type Ended = Option<(Owner, EndedParent)>;

impl Handle {
    /// Adds their ended parents to the submissions among `commands`.
    ///
    /// # Errors
    ///
    /// A parent is in a segment that this node cannot read now.
    pub async fn with_ended_parents(&self, mut commands: Vec<Command>) -> Result<Vec<Command>, Unreadable> {
        let has_parents = commands.iter_mut().flat_map(submissions).any(|submit| !submit.spec.parents().is_empty());
        if !has_parents {
            return Ok(commands);
        }
        let client = self.clone();
        let added = Tasks::new().spawn_blocking(move || client.add_ended_parents(&mut commands).map(|()| commands));
        match added.await {
            Ok(added) => added,
            // The process ends.
            Err(_) => std::future::pending().await,
        }
    }

    fn add_ended_parents(&self, commands: &mut [Command]) -> Result<(), Unreadable> {
        // The children of a stage share their parents.
        let mut found: HashMap<JobId, Ended> = HashMap::new();
        for submit in commands.iter_mut().flat_map(submissions) {
            let (owner, mut ended) = (Owner::of(submit.source), Vec::new());
            for &id in submit.spec.parents() {
                let parent = match found.get(&id) {
                    Some(parent) => *parent,
                    None => *found.entry(id).or_insert(self.ended_parent(id)?),
                };
                ended.extend(parent.filter(|(of, _)| *of == owner).map(|(_, parent)| parent));
            }
            submit.spec.add_ended_parents(ended);
        }
        Ok(())
    }

    fn ended_parent(&self, id: JobId) -> Result<Ended, Unreadable> {
        let ended = |job: &Job| job.state.is_final().then(|| (Owner::of(job.source), EndedParent::of(job)));
        match self.read(|state| state.job(id).map(|job| ended(job))) {
            Some(in_memory) => Ok(in_memory),
            None => Ok(self.archived(id)?.and_then(|archived| ended(&archived.job))),
        }
    }
}

fn submissions(command: &mut Command) -> impl Iterator<Item = &mut Submit> {
    let (single, items) = match command {
        Command::Submit(submit) => (Some(&mut **submit), &mut [][..]),
        Command::Ingest(ingest) => (None, &mut ingest.items[..]),
        _ => (None, &mut [][..]),
    };
    let of_items = items.iter_mut().filter_map(|item| match &mut item.content {
        IntakeItem::Job(submit) => Some(&mut **submit),
        IntakeItem::Letter(_) => None,
    });
    single.into_iter().chain(of_items)
}
