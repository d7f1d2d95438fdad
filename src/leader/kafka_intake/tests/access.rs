//! What jobs from Kafka may spend, and epochs that outlive a leader.

use ciro_domain::access::{AccessCommand, Accounts, Caller, Identity, KafkaRights, Right, TokenId};
use ciro_domain::money::chain::Confirmation;
use ciro_domain::testing::fixtures;
use ciro_submission::SubmissionLimits;
use ciro_submission::settlement::Defaults;

use super::*;

impl Stage {
    async fn change_access(&self, act: AccessCommand) {
        let identity = Identity::Local { node: self.client.summary().node, user: 0 };
        let caller = Caller { identity, address: None };
        self.command(Command::ByClient { caller, command: Box::new(Command::Access(act)) }).await;
    }

    async fn require_tokens(&self) {
        self.change_access(fixtures::create_token(TokenId([1; 8]), Right::Admin)).await;
        self.change_access(AccessCommand::Require { trial_ms: None }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_tokens_are_required_jobs_spend_only_what_kafka_may() {
    let stage = Stage::new(100_000).await;
    stage.change_access(AccessCommand::SetKafka(KafkaRights { spend: false, accounts: Accounts::None })).await;
    let defaults = Defaults {
        policy: None,
        confirmation: Confirmation::AcceptedL2,
        max_price: None,
        max_escrow: None,
        payer: None,
    };
    let duty = KafkaIntake {
        submission_limits: SubmissionLimits { settlement: Some(defaults), ..1_000.into() },
        ..stage.duty(stage.term)
    };
    let term = duty.tasks.clone();
    term.spawn_until_stopped("ingest", duty.run());
    let settled = br#"{"type":"sha256","payload":"aGk=","settlement":"settle_later","max_price":"5"}"#;
    stage.produce(std::iter::once(message(0, settled))).await;
    stage.wait_until_taken(1).await;
    assert_eq!((stage.taken().jobs, stage.taken().letters), (1, 0), "no token is required");

    stage.require_tokens().await;
    stage.produce(std::iter::once(message(3, settled)).chain(jobs(4..5))).await;
    stage.wait_until_taken(3).await;
    assert_eq!((stage.taken().jobs, stage.taken().letters), (2, 1));
    let code = stage.read(|state| state.kafka().letters_after(None).next().map(|dead| dead.letter.code.clone()));
    assert_eq!(code.as_deref(), Some("may_not_spend"));
    stop(term).await;
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_notices_replaced_records() {
    let stage = Stage::new(100_000).await;
    stage.produce(jobs(0..24)).await;
    let term = stage.lead(stage.term);
    stage.wait_until_taken(24).await;
    let noted = || stage.read(|state| state.kafka().epoch(&partition(0)));
    wait_until("the epoch", || noted().is_some_and(|(next, _)| next == 8)).await;
    stop(term).await;

    // The next leader of the partition never had records 8 and 9, which were read, and writes others in their place.
    let (_, epoch) = noted().unwrap();
    stage.command(Command::SeekIntake { partition: partition(0), next: 10 }).await;
    stage.command(Command::NoteEpochs(vec![(partition(0), 10, epoch)])).await;
    stage.broker.execute("leader jobs 0 1").unwrap();
    stage.produce(jobs(24..36).step_by(PARTITIONS as usize)).await;

    let term = stage.lead(stage.term);
    stage.alarm("jobs/0 was read up to offset 10, but the brokers lost records and have others from offset 8").await;
    assert_eq!(stage.taken().jobs, 24);
    stage.command(Command::SeekIntake { partition: partition(0), next: 8 }).await;
    stage.wait_until_taken(28).await;
    assert_eq!((stage.taken().jobs, stage.taken().repeats), (28, 0));
    stop(term).await;
    stage.end().await;
}
