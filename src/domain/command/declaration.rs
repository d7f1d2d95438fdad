//! The declaration of each command: its feature level, its part of the state's hash, and its entry in the audit.
//!
//! No `match` here has a wildcard, so a new command does not compile until it has declared all three.

use super::Command;
use crate::access::AccessCommand;
use crate::basics::feature_level::{ACCESS, BILLS, EXTENSIONS, FIRST, LEVEL_6, LEVEL_7, MARKET, RUNS, Rule};
use crate::files::FileCommand;
use crate::jobs::checkpoints::{Content, SaveCommand};
use crate::jobs::dependencies::ChildCommand;
use crate::jobs::extension::Extension;
use crate::journal::kafka::IntakeItem;
use crate::membership::MembershipCommand;
use crate::money::chain::ChainCommand;
use crate::money::vault::VaultCommand;
use crate::trust::lots::LotCommand;

/// The part of the state that enters the hash after a command, besides the records that it changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Only records, such as jobs, workers and partitions, and the values that are hashed after every log entry.
    Records,
    Settlement,
    Access,
    Members,
    Archive,
    Files,
}

/// The action and target of an entry in the audit.
pub type Audit<'a> = (&'a str, String);

impl Command {
    /// The feature level that the cluster must have before the command is proposed. Older builds can not decode it.
    pub fn level(&self) -> u32 {
        self.level_and_part().0
    }

    pub fn part(&self) -> Part {
        self.level_and_part().1
    }

    fn level_and_part(&self) -> (u32, Part) {
        match self {
            Self::Submit(submit) => (submit.spec.level(), Part::Records),
            Self::RegisterWorker { capabilities, .. } => (Extension::level_of(&capabilities.extensions), Part::Records),
            Self::Ingest(ingest) => {
                let levels = ingest.items.iter().map(|item| match &item.content {
                    IntakeItem::Job(submit) => submit.spec.level(),
                    IntakeItem::Letter(_) => FIRST,
                });
                (levels.max().unwrap_or(FIRST), Part::Records)
            }
            Self::Cancel { .. }
            | Self::UnregisterWorker { .. }
            | Self::Drain { .. }
            | Self::Resume { .. }
            | Self::SetLiveness { .. }
            | Self::Assign { .. }
            | Self::Started { .. }
            | Self::Renew { .. }
            | Self::Expire { .. }
            | Self::Decline { .. }
            | Self::Complete(_)
            | Self::Fail(_)
            | Self::PassDeadline { .. }
            | Self::Delivered { .. }
            | Self::Retry { .. }
            | Self::SeekIntake { .. }
            | Self::ResetIntake { .. }
            | Self::ReplayLetter { .. }
            | Self::DropLetter { .. }
            | Self::ForgetSink { .. }
            | Self::CalledBack { .. }
            | Self::RaiseLevel { .. }
            | Self::SetRules(_)
            | Self::MarkPartitionStuck { .. } => (FIRST, Part::Records),
            Self::Vault(VaultCommand::WriteOff(_)) | Self::Replace { .. } => (LEVEL_6, Part::Records),
            Self::Batch(_) | Self::NoteCalls { .. } => (LEVEL_7, Part::Records),
            Self::Enter { .. } => (RUNS, Part::Access),
            Self::Vault(_) | Self::Model(_) => (BILLS, Part::Records),
            Self::Chain(command) => (chain_level(command), Part::Settlement),
            Self::SetCurrency(_) => (MARKET, Part::Settlement),
            Self::Retain(_) => (FIRST, Part::Archive),
            Self::Member(command) => (member_level(command), Part::Members),
            Self::ByClient { command, .. } => (command.level().max(ACCESS), command.part()),
            Self::Decided(decided) => (decided.command.level().max(RUNS), decided.command.part()),
            Self::Access(command) => (access_level(command), Part::Access),
            Self::NoteEpochs(_) => (ACCESS, Part::Records),
            Self::Lot(LotCommand::Split(_) | LotCommand::Abandon(_)) => (Rule::EarlyChecks.level(), Part::Records),
            Self::Child(ChildCommand::ReleaseUntrusted { .. }) => (Rule::TrustedInputs.level(), Part::Records),
            Self::NotReady { .. } | Self::Child(_) => (EXTENSIONS, Part::Records),
            Self::File(command) => (file_level(command), Part::Files),
            Self::Lot(_) | Self::FailAfter { .. } | Self::Streamed { .. } => (MARKET, Part::Records),
            Self::AssignHourly { .. } => (Rule::HourlyParts.level(), Part::Records),
        }
    }

    /// The entry in the audit when a client sends the command. `None` for everyday commands, since a job names its
    /// client, for those of the leader, and for those whose route writes an entry of its own.
    pub fn audit(&self) -> Option<Audit<'_>> {
        Some(match self {
            Self::Access(command) => access_audit(command),
            Self::Chain(command) => return chain_audit(command),
            Self::Vault(VaultCommand::Use(vault)) => {
                ("vault_use", vault.map(|vault| vault.address.to_string()).unwrap_or_default())
            }
            Self::Vault(VaultCommand::PayNow) => ("vault_pay_now", String::new()),
            Self::Vault(VaultCommand::WriteOff(address)) => ("vault_write_off", address.to_string()),
            Self::UnregisterWorker { worker } => ("worker_remove", worker.to_string()),
            Self::Drain { worker } => ("worker_drain", worker.to_string()),
            Self::Resume { worker } => ("worker_resume", worker.to_string()),
            Self::SeekIntake { partition, next } => {
                ("kafka_seek", format!("{}/{} at {next}", partition.topic, partition.number))
            }
            Self::ResetIntake { cluster } => ("kafka_reset", cluster.clone()),
            Self::ReplayLetter { letter } => ("dead_letter_replay", letter.to_string()),
            Self::DropLetter { letter } => ("dead_letter_drop", letter.to_string()),
            Self::ForgetSink { sink } => ("sink_forget", sink.as_str().to_owned()),
            Self::RaiseLevel { to } => ("feature_level_raise", to.to_string()),
            Self::Enter { job, attempt } => (crate::jobs::ssh::AUDIT_ACTION, format!("{job} attempt {attempt}")),
            Self::Submit(_)
            | Self::Cancel { .. }
            | Self::RegisterWorker { .. }
            | Self::SetLiveness { .. }
            | Self::Assign { .. }
            | Self::Started { .. }
            | Self::Renew { .. }
            | Self::Expire { .. }
            | Self::Decline { .. }
            | Self::Complete(_)
            | Self::Fail(_)
            | Self::PassDeadline { .. }
            | Self::Delivered { .. }
            | Self::Retry { .. }
            | Self::Ingest(_)
            | Self::CalledBack { .. }
            | Self::Retain(_)
            | Self::Member(_)
            | Self::SetRules(_)
            | Self::MarkPartitionStuck { .. }
            | Self::ByClient { .. }
            | Self::Decided(_)
            | Self::NoteEpochs(_)
            | Self::NotReady { .. }
            | Self::Child(_)
            | Self::Lot(_)
            | Self::FailAfter { .. }
            | Self::SetCurrency(_)
            | Self::Vault(VaultCommand::Read(_))
            | Self::Streamed { .. }
            | Self::AssignHourly { .. }
            | Self::Model(_)
            | Self::Replace { .. }
            | Self::Batch(_)
            | Self::NoteCalls { .. }
            | Self::File(_) => return None,
        })
    }
}

fn chain_level(command: &ChainCommand) -> u32 {
    use ChainCommand::*;
    match command {
        Prepare { transaction, .. } if transaction.is_for_vault() => BILLS,
        RaiseEpoch { .. } | Prepare { .. } | Skip { .. } | Landed { .. } | Lost { .. } | Close { .. } => FIRST,
        Abandon { .. } | Park { .. } | Retry { .. } | Drop { .. } | Reset { .. } => FIRST,
        EventsRead { .. } | Rewind { .. } | AcceptedL1 { .. } => FIRST,
        Replan { .. } | ForgetPayees => ACCESS,
    }
}

fn chain_audit(command: &ChainCommand) -> Option<Audit<'_>> {
    use ChainCommand::*;
    match command {
        Retry { seq } => Some(("settlement_retry", seq.to_string())),
        Drop { seq } => Some(("settlement_drop", seq.to_string())),
        Reset { .. } => Some(("settlement_reset", String::new())),
        RaiseEpoch { .. } | Prepare { .. } | Skip { .. } | Landed { .. } | Lost { .. } | Close { .. } => None,
        Abandon { .. } | Park { .. } | EventsRead { .. } | Rewind { .. } | AcceptedL1 { .. } => None,
        Replan { .. } | ForgetPayees => None,
    }
}

fn file_level(command: &FileCommand) -> u32 {
    use FileCommand::*;
    match command {
        Put { .. } | Renew { .. } | Downloaded(_) | Remove(_) | Expire { .. } => EXTENSIONS,
        AcceptOutput { .. } | SetQuotas(_) => EXTENSIONS,
        Evict { .. } | ForgetOutput(_) | Save { .. } => MARKET,
        Delivered(_) => BILLS,
        Checkpoint(command) => save_level(command),
        LastSave(_) | ReleaseRun { .. } => Rule::RunsKeepFiles.level(),
    }
}

fn save_level(command: &SaveCommand) -> u32 {
    use SaveCommand::*;
    match command {
        Whole { content: Content::VerifiedParts(_), .. } | LastFailed { .. } => RUNS,
        Part { .. } | Whole { .. } | Final { .. } | Failed { .. } => Rule::CheckpointHistory.level(),
    }
}

fn member_level(command: &MembershipCommand) -> u32 {
    use MembershipCommand::*;
    match command {
        Invite { .. } | Revoke { .. } | Redeem { .. } | Add { .. } | Met { .. } | Moved { .. } => FIRST,
        SetVoter { .. } | Replace { .. } | Remove { .. } => FIRST,
    }
}

fn access_level(command: &AccessCommand) -> u32 {
    use AccessCommand::*;
    match command {
        Create(_) | Rotate { .. } | Revoke { .. } | Require { .. } | Optional | SetKafka(_) | Note { .. } => ACCESS,
        CloseAdmission | OpenAdmission | AdmitWorker { .. } | DismissWorker { .. } => ACCESS,
        InviteWorker { .. } | RedeemWorker { .. } => ACCESS,
        TrustWorker(_) | DistrustWorker(_) | BlockWorker(_) | PardonWorker(_) => MARKET,
        InviteTrusted { .. } | CreateOnlyTrusted(_) => MARKET,
        CreatePrepaid { .. } | Credit { .. } => BILLS,
        Books(_) | Renew { .. } | Ticket(_) => LEVEL_6,
        Bind(_) | Repair(_) => LEVEL_7,
        Share(_) => RUNS,
    }
}

fn access_audit(command: &AccessCommand) -> Audit<'_> {
    match command {
        AccessCommand::Create(new)
        | AccessCommand::CreateOnlyTrusted(new)
        | AccessCommand::CreatePrepaid { new, .. } => ("token_create", format!("{} {}", new.id, new.name)),
        AccessCommand::Rotate { token, .. } => ("token_rotate", token.to_string()),
        AccessCommand::Revoke { token, .. } => ("token_revoke", token.to_string()),
        AccessCommand::Require { trial_ms: None } => ("access_require", String::new()),
        AccessCommand::Require { trial_ms: Some(trial) } => ("access_require", format!("for {} s", trial / 1_000)),
        AccessCommand::Optional => ("access_optional", String::new()),
        AccessCommand::SetKafka(_) => ("access_kafka", String::new()),
        AccessCommand::CloseAdmission => ("admission_close", String::new()),
        AccessCommand::OpenAdmission => ("admission_open", String::new()),
        AccessCommand::AdmitWorker { worker } => ("worker_admit", worker.to_string()),
        AccessCommand::DismissWorker { worker } => ("worker_dismiss", worker.to_string()),
        AccessCommand::InviteWorker { id, .. } => ("worker_invite", id.to_string()),
        AccessCommand::RedeemWorker { worker, .. } => ("worker_join", worker.to_string()),
        AccessCommand::Note { action, target } => (action, target.clone()),
        AccessCommand::TrustWorker(worker) => ("worker_trust", worker.to_string()),
        AccessCommand::DistrustWorker(worker) => ("worker_distrust", worker.to_string()),
        AccessCommand::BlockWorker(worker) => ("worker_block", worker.to_string()),
        AccessCommand::PardonWorker(worker) => ("worker_pardon", worker.to_string()),
        AccessCommand::Credit { client, amount, .. } => ("balance_credit", format!("{amount} for {client}")),
        AccessCommand::InviteTrusted { id, .. } => ("worker_invite_trusted", id.to_string()),
        AccessCommand::Books(command) => command.audit(),
        AccessCommand::Ticket(command) => command.audit(),
        AccessCommand::Renew { token, .. } => ("token_renew", token.to_string()),
        AccessCommand::Bind(binding) => binding.audit(),
        AccessCommand::Repair(repair) => repair.audit(),
        AccessCommand::Share(command) => command.audit(),
    }
}
