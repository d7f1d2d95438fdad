//! A person's invitation works once and can be taken back, and only known clients run their code on a worker's system.

use super::*;
use crate::Digest;
use crate::access::{Caller, ClientId, ClientSecret, Grant, Identity, Right, TicketCommand, TokenSecret};
use crate::jobs::job::Source;

const DAY: u64 = 86_400_000;

fn lab() -> Market {
    let mut market = Market::new();
    (5..=6).for_each(|to| market.must(Command::RaiseLevel { to }));
    market.must(Command::Access(AccessCommand::CloseAdmission));
    market.must(Command::Access(AccessCommand::Require { trial_ms: None }));
    market
}

fn issue(name: &str, n: u8) -> Command {
    let tickets = vec![(Digest([n; 32]), Grant::TrustedWorker), (ClientSecret([n; 32]).id(), Grant::Token)];
    Command::Access(AccessCommand::Ticket(TicketCommand::Issue { name: name.into(), ttl_ms: DAY, tickets }))
}

fn revoke(name: &str) -> Command {
    Command::Access(AccessCommand::Ticket(TicketCommand::Revoke { name: name.into() }))
}

fn join(invitation: u8, n: u8) -> Command {
    Command::Access(AccessCommand::RedeemWorker { id: Digest([invitation; 32]), worker: worker(n) })
}

fn token(invitation: u8, key: u8) -> TokenSecret {
    ClientSecret([invitation; 32]).token(&[key; 32])
}

fn by_nobody(command: Command) -> Command {
    Command::ByClient { caller: Caller { identity: Identity::Anonymous, address: None }, command: command.into() }
}

fn login(invitation: u8, key: u8) -> Command {
    let (ticket, token) = (ClientSecret([invitation; 32]).id(), token(invitation, key));
    let exchange = TicketCommand::Exchange { ticket, token: token.id, digest: token.digest() };
    by_nobody(Command::Access(AccessCommand::Ticket(exchange)))
}

#[test]
fn each_secret_works_once_and_only_its_holder_may_repeat_it() {
    let mut lab = lab();
    assert_eq!(lab.after(1, by_nobody(issue("eve", 9))), Err("token_missing"));
    lab.must(issue("ben", 1));
    for command in [join(1, 7), join(1, 7), login(1, 1), login(1, 1), issue("ben", 1)] {
        lab.must(command);
    }
    assert_eq!([join(1, 8), login(1, 2)].map(|again| lab.after(1, again)), [Err("invitation_used"); 2]);
    assert_eq!([7, 8].map(|n| lab.0.access().admits(worker(n))), [true, false]);
    let given = lab.0.access().valid(token(1, 1).id, lab.0.now()).unwrap();
    assert_eq!(Vec::from_iter(Right::ALL.into_iter().filter(|it| given.rights.has(*it))), [Right::Submit]);

    lab.must(Command::Access(AccessCommand::DismissWorker { worker: worker(7) }));
    assert_eq!(lab.after(1, join(1, 7)), Err("invitation_used"), "a dismissed worker does not come back");
    lab.must(issue("eva", 2));
    assert_eq!([join(2, 8), login(2, 1)].map(|late| lab.after(DAY, late)), [Err("invitation_expired"); 2]);
    assert_eq!(lab.after(1, login(3, 1)), Err("unknown_invitation"));
}

#[test]
fn one_command_takes_back_all_that_a_person_got_however_long_ago() {
    let mut lab = lab();
    for command in [issue("ben", 1), join(1, 7), login(1, 1), issue("eva", 2), join(2, 8)] {
        lab.must(command);
    }
    lab.after(100 * DAY, issue("ben", 3)).unwrap();
    assert!(lab.0.access().ticket(ClientSecret([2; 32]).id()).is_none(), "an unused ticket is forgotten");
    lab.must(revoke("ben"));
    assert_eq!([7, 8].map(|n| lab.0.access().admits(worker(n))), [false, true]);
    assert_eq!([7, 8].map(|n| lab.0.standing(worker(n)).is_trusted), [false, true]);
    assert!(lab.0.access().valid(token(1, 1).id, lab.0.now()).is_err());
    let again = [join(1, 7), login(1, 1), join(3, 9), login(3, 1)];
    assert_eq!(again.map(|command| lab.after(1, command)), [Err("invitation_revoked"); 4]);
    assert_eq!([revoke("ben"), revoke("bem")].map(|it| lab.after(1, it)), [Ok(()), Err("unknown_invitation")]);
    assert_eq!(fixture::reread(&lab.0).access, lab.0.access);
}

#[test]
fn a_type_for_clients_code_gets_only_jobs_with_a_token_in_a_closed_cluster() {
    let mut lab = lab();
    let mut offer = registration(3);
    if let Command::RegisterWorker { capabilities, .. } = &mut offer {
        capabilities.extensions = [WorkerExtension::RunsClientCode(vec![fixtures::spec().kind])].into();
    }
    lab.must(offer);
    let from = |n, source| {
        let Command::Submit(mut submit) = fixture::submit(job(n), fixtures::spec(), fixtures::INPUT) else { panic!() };
        submit.source = source;
        Command::Submit(submit)
    };
    let ben = Source::Client(ClientId::of("ben"));
    for (n, source) in (1..).zip([ben, ben, Source::Api, Source::Kafka]) {
        lab.must(from(n, source));
    }
    let refused = Err("worker_not_available");
    assert_eq!([1, 3, 4].map(|n| lab.award(job(n), 3)), [Ok(1), refused, refused]);

    lab.must(Command::Access(AccessCommand::OpenAdmission));
    lab.must(from(5, ben));
    assert_eq!((lab.award(job(2), 3), lab.award(job(3), 4)), (refused, Ok(1)));
    lab.must(Command::Access(AccessCommand::CloseAdmission));
    assert_eq!([2, 5].map(|n| lab.award(job(n), 3)), [Ok(1), refused]);
}

#[test]
fn a_type_for_clients_code_takes_any_variable_only_from_its_level_on_and_on_a_worker_that_says_so() {
    let mut lab = lab();
    lab.must(Command::RaiseLevel { to: 7 });
    let client_code = WorkerExtension::RunsClientCode(vec![fixtures::spec().kind]);
    let feature = WorkerExtension::Features(vec![crate::files::ANY_VARIABLE.to_owned()]);
    let (new, older, sandboxed) = (2, 3, 4);
    let both = vec![feature.clone(), client_code.clone()];
    for (n, extensions) in [(new, both), (older, vec![client_code]), (sandboxed, vec![feature])] {
        let mut offer = registration(n);
        if let Command::RegisterWorker { capabilities, .. } = &mut offer {
            capabilities.extensions = extensions.into();
        }
        lab.must(offer);
    }
    for (n, name) in (1..).zip(["RATE", "CIRO_GPUS", "CUDA_VISIBLE_DEVICES"]) {
        let mut spec = fixtures::spec();
        spec.set_extension(JobExtension::Env([(name.to_owned(), "1".to_owned())].into()));
        let Command::Submit(mut submit) = fixture::submit(job(n), spec, fixtures::INPUT) else { panic!() };
        submit.source = Source::Client(ClientId::of("ben"));
        lab.must(Command::Submit(submit));
    }
    let refused = Err("worker_not_available");
    assert_eq!(lab.award(job(1), new), refused);

    lab.must(Command::RaiseLevel { to: crate::basics::feature_level::RUNS });
    assert_eq!(fixture::reread(&lab.0).worker(worker(new)), lab.0.worker(worker(new)));
    assert_eq!([older, sandboxed].map(|n| lab.award(job(1), n)), [refused; 2]);
    assert_eq!([1, 2, 3].map(|n| lab.award(job(n), new)), [Ok(1), refused, refused]);
}

#[test]
fn from_level_9_clients_code_needs_a_sandbox_and_a_directory_a_worker_that_offers_it() {
    use crate::jobs::sandbox::{FEATURE, Needs};

    let mut lab = lab();
    (7..=crate::basics::feature_level::RUNS).for_each(|to| lab.must(Command::RaiseLevel { to }));
    let (older, sandboxed, with_nas) = (2, 3, 4);
    for (n, features) in [(older, vec!["logs"]), (sandboxed, vec![FEATURE]), (with_nas, vec![FEATURE, "dir:/nas"])] {
        let mut offer = registration(n);
        if let Command::RegisterWorker { capabilities, .. } = &mut offer {
            let features = WorkerExtension::Features(features.into_iter().map(str::to_owned).collect());
            capabilities.extensions = [features, WorkerExtension::RunsClientCode(vec![fixtures::spec().kind])].into();
        }
        lab.must(offer);
    }
    let submit = |n, directory: Option<&str>| {
        let mut spec = fixtures::spec();
        let needs = directory.map(|path| Needs { directories: [path.to_owned()].into(), fresh_cache: false });
        needs.into_iter().for_each(|needs| spec.set_extension(JobExtension::Sandbox(needs.into())));
        let Command::Submit(mut submit) = fixture::submit(job(n), spec, fixtures::INPUT) else { panic!() };
        submit.source = Source::Client(ClientId::of("ben"));
        Command::Submit(submit)
    };
    lab.must(submit(1, None));
    assert_eq!(lab.award(job(1), older), Ok(1));

    lab.must(Command::RaiseLevel { to: crate::basics::feature_level::LEVEL_9 });
    [submit(2, None), submit(3, Some("/nas/set")), submit(4, Some("/nasa"))].into_iter().for_each(|it| lab.must(it));
    let refused = Err("worker_not_available");
    assert_eq!([older, sandboxed].map(|n| lab.award(job(2), n)), [refused, Ok(1)]);
    assert_eq!(
        [(3, sandboxed), (4, with_nas), (3, with_nas)].map(|(j, n)| lab.award(job(j), n)),
        [refused, refused, Ok(1)]
    );
}
