//! What feature level 9 adds to the entries of the generator: last saves, and the release of runs' files.

use super::generator::Dice;
use crate::access::ClientId;
use crate::files::{Copies, FileCommand, FileRef, Object};
use crate::jobs::checkpoints::Content;
use crate::jobs::extension::JobExtension;
use crate::jobs::job::Source;
use crate::jobs::project_run::last_save::{Offer, Step};
use crate::jobs::project_run::unfetched::Release;
use crate::{Command, Digest, Job, State};

/// A command that is sent twice stays the same, so this draws no numbers.
pub(super) fn add_confirmation(command: &mut Command) {
    let Command::Submit(submit) = command else { return };
    if submit.spec.is_run() && Digest::of(&submit.id.0).0[2] & 3 != 0 {
        submit.source = Source::Client(ClientId::of("alice"));
        submit.spec.set_extension(JobExtension::ConfirmsFetch);
    }
}

/// For a run in any state, and for any of its attempts.
pub(super) fn commands(state: &State, dice: &mut Dice) -> Vec<Command> {
    let runs = Vec::from_iter(state.jobs_after(None).filter(|job| job.spec.is_run()).map(|job| job.id));
    let Some(job) = dice.pick(&runs).and_then(|id| state.job(id)) else { return vec![] };
    let release = |release| vec![FileCommand::ReleaseRun { job: job.id, release }.into()];
    match dice.below(24) {
        0 => release(Release::Removed),
        1..4 => release(Release::Fetched(job.archives().map(|file| file.sha256).collect())),
        4..10 => delivery(job, dice),
        _ => vec![],
    }
}

fn delivery(job: &Job, dice: &mut Dice) -> Vec<Command> {
    let attempts = Vec::from_iter(job.history.iter().filter_map(|line| Some((line.attempt, line.worker?))));
    let Some((attempt, worker)) = dice.pick(&attempts) else { return vec![] };
    let file_of =
        |what: &str| FileRef { sha256: Digest::of(format!("{} {attempt} {what}", job.id).as_bytes()), size: 1 };
    let (file, part) = (file_of("last"), file_of("part"));
    let (is_whole, is_final, used_ms) = (dice.one_in(2), dice.one_in(3), dice.below(5_000));
    let offer = Offer { job: job.id, attempt, worker, file, is_whole, is_final, used_ms, left_out: String::new() };
    let copies = Copies::Bucket(Object { cluster_id: 1, uuid: job.id.0 });
    let step = match dice.below(8) {
        0 => Step::Kept("the store is full".to_owned()),
        1 => Step::Gone("its owner has removed it".to_owned()),
        2..4 => Step::Part { part, copies },
        4..6 => Step::Stored(Content::VerifiedParts(vec![part])),
        _ => Step::Stored(Content::One(copies)),
    };
    [Step::Offered, step].map(|step| FileCommand::LastSave(Box::new((offer.clone(), step))).into()).into()
}
