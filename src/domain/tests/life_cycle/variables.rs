//! Jobs with variables for a type that runs clients' code. They need a closed cluster, so one entry closes it for them.

use super::generator::Dice;
use crate::access::{AccessCommand, ClientId};
use crate::files::ANY_VARIABLE;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::jobs::job::Source;
use crate::jobs::sandbox;
use crate::testing::fixtures;
use crate::tests::fixture;
use crate::{Command, JobId, PeerId, Price};

/// The award is refused for a reserved name, and for a worker without a feature or a directory.
pub(super) fn award_with_variable(dice: &mut Dice, has_sandboxes: bool) -> Vec<Command> {
    let (worker, job) = (PeerId([0xee; 32]), JobId(u128::from(dice.below(1 << 40)).to_be_bytes()));
    let mut spec = fixtures::spec();
    let name = if dice.one_in(3) { "CIRO_GPUS" } else { "RATE" };
    spec.set_extension(JobExtension::Env([(name.to_owned(), "1".to_owned())].into()));
    if has_sandboxes && dice.one_in(4) {
        let needs = sandbox::Needs { directories: ["/nas/set".to_owned()].into(), fresh_cache: dice.one_in(2) };
        spec.set_extension(JobExtension::Sandbox(needs.into()));
    }
    let mut register = fixture::register(worker, 4);
    if let Command::RegisterWorker { capabilities, .. } = &mut register {
        let feature = if dice.one_in(3) { "logs" } else { ANY_VARIABLE };
        let client_code = WorkerExtension::RunsClientCode(vec![spec.kind.clone()]);
        let of_sandbox = [sandbox::FEATURE, "dir:/nas"].into_iter().filter(|_| has_sandboxes && !dice.one_in(4));
        let features = of_sandbox.chain([feature]).map(str::to_owned).collect();
        capabilities.extensions = [WorkerExtension::Features(features), client_code].into();
    }
    let mut submit = fixture::submit(job, spec, fixtures::INPUT);
    if let Command::Submit(submit) = &mut submit {
        submit.source = Source::Client(ClientId::of("ben"));
    }
    let assign = Command::Assign { job, attempt: 1, worker, price: Price(10), lease_ms: 9_000, evidence: None };
    let (close, open) = (Command::Access(AccessCommand::CloseAdmission), Command::Access(AccessCommand::OpenAdmission));
    vec![register, close, submit, assign, open]
}
