//! Samples of what the eighth feature level added: runs, SSH, the limits of shares, and the premises of a client's command.

use super::{assert_states, kinds_in, update};
use crate::access::{AccessCommand, Caller, Decided, Identity, Premises, Terms, TokenId};
use crate::basics::feature_level::RUNS;
use crate::files::{FileCommand, FileRef};
use crate::jobs::checkpoints::{Content, Save, SaveCommand};
use crate::jobs::extension::JobExtension;
use crate::jobs::project_run::{Labels, Unsaved};
use crate::jobs::ssh::Ssh;
use crate::market::shares::{Limit, ShareCommand};
use crate::money::ledger::PrepaidToken;
use crate::tests::fixture::{bytes, job, spec, submit, worker};
use crate::tests::life_cycle;
use crate::{Command, Digest, JobSpec, Price};

const FILE: FileRef = FileRef { sha256: Digest([1; 32]), size: 7 };

pub(super) fn commands() -> Vec<Command> {
    let mut commands = Vec::from(Ssh::ALL.map(submission));
    commands.extend(saves().map(|save| FileCommand::Checkpoint(save.into()).into()));
    commands.extend(shares().map(|share| Command::Access(AccessCommand::Share(share))));
    commands.extend([Command::Enter { job: job(1), attempt: 2 }, decided()]);
    commands
}

fn unsaved() -> Unsaved {
    Unsaved { of: (2, 3), worker: worker(1), kept: Some(FILE) }
}

/// Also with the extension that only `apply` adds, because stored jobs have it.
fn submission(ssh: Ssh) -> Command {
    let labels = Labels { project: "nets".to_owned(), command: "python train.py".to_owned() };
    let extensions = [
        JobExtension::Run(labels.into()),
        JobExtension::NotResumable,
        JobExtension::Unsaved(unsaved().into()),
        JobExtension::Ssh(ssh),
        JobExtension::Preemptible,
    ];
    submit(job(1), JobSpec { extensions: extensions.into(), ..spec(b"") }, b"")
}

fn saves() -> [SaveCommand; 2] {
    let save = Save { job: job(1), attempt: 2, worker: worker(1), number: 3, file: FILE, used_ms: 9 };
    [
        SaveCommand::Whole { save, content: Content::VerifiedParts(vec![FILE]), left_out: "log".to_owned() },
        SaveCommand::LastFailed { job: job(1), unsaved: unsaved(), why: "the store is full".to_owned() },
    ]
}

fn shares() -> [ShareCommand; 3] {
    [
        ShareCommand::Set { client: Some("alice".into()), limit: Limit { gpus: Some(2), cpus: Some(8) } },
        ShareCommand::Unset { client: None },
        ShareCommand::SetPublic(true),
    ]
}

fn decided() -> Command {
    let token = TokenId([1; 8]);
    let prepaid = Some(PrepaidToken { max_price: Some(Price(5)) });
    let terms = Terms { is_token_required: true, is_token_valid: false, prepaid };
    let premises = Premises { arrived_after: 9, shown: Some((token, Digest([2; 32]))), terms };
    let caller = Caller { identity: Identity::Token(token), address: None };
    Command::Decided(Decided { caller, premises, command: Command::Drain { worker: worker(1) } }.into())
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    life_cycle::samples(RUNS).iter().flat_map(bytes).collect()
}

#[test]
fn formats_of_the_eighth_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level8.txt", RUNS), 5);
    assert_states("level8.state", RUNS, &states());
}
