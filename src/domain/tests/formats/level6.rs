//! Samples of what the sixth feature level added: jobs that keep the owner's price, the books, renewed tokens, write-offs,
//! invitations, replaced jobs, CUDA versions and kept processes.

use super::{assert_states, kinds_in, update};
use crate::access::{AccessCommand, Grant, TicketCommand, TokenId};
use crate::basics::feature_level::LEVEL_6;
use crate::jobs::extension::{JobExtension, WorkerExtension};
use crate::money::books::payouts::{NewPayment, Payee, PaymentId};
use crate::money::books::{BalanceChange, BooksCommand};
use crate::money::currency::Currency;
use crate::money::vault::VaultCommand;
use crate::testing::fixtures::payee;
use crate::tests::fixture::{bytes, job, register, spec, submit, worker};
use crate::tests::life_cycle;
use crate::{Command, Digest, JobSpec, Price};

/// Also with the extensions that only `apply` adds, because stored jobs have them.
pub(super) fn commands() -> Vec<Command> {
    let cuda = JobExtension::Cuda(crate::jobs::cuda::CudaNeeds { cuda: "12.4".parse().ok(), ..Default::default() });
    let extensions = [
        JobExtension::OwnersPrice,
        JobExtension::FromCredit,
        JobExtension::KnownClient,
        cuda,
        JobExtension::ContextAbove(128),
        JobExtension::KeepWarmSecs(60),
    ]
    .into();
    let change = BalanceChange { client: "alice".into(), amount: Price(7), key: Digest([1; 32]), note: "note".into() };
    let payment = |payee| NewPayment { id: PaymentId::of(payee, "key"), payee, amount: Price(5), note: "note".into() };
    let (to_address, to_worker) = (payment(Payee::Address(payee(1))), payment(Payee::Worker(worker(1))));
    let of_books = [
        BooksCommand::Credit(change.clone()),
        BooksCommand::Set(change),
        BooksCommand::ReversePayment { id: to_address.id, note: "note".into() },
        BooksCommand::RecordPayment(to_address),
        BooksCommand::RecordPayment(to_worker),
        BooksCommand::NameUnit { unit: Currency::new("EUR", 2), relabel: true },
    ];
    let renew = AccessCommand::Renew { token: TokenId([1; 8]), ttl_ms: Some(9) };
    let of_access = of_books.map(|command| AccessCommand::Books(command.into())).into_iter().chain([renew]);
    let tickets = [Grant::TrustedWorker, Grant::Token].map(|grant| (Digest([2; 32]), grant)).into();
    let of_tickets = [
        TicketCommand::Issue { name: "ben".into(), ttl_ms: 9, tickets },
        TicketCommand::Exchange { ticket: Digest([2; 32]), token: TokenId([1; 8]), digest: Digest([3; 32]) },
        TicketCommand::Revoke { name: "ben".into() },
    ];
    let of_access = of_access.chain(of_tickets.map(AccessCommand::Ticket));
    let submission = submit(job(1), JobSpec { extensions, ..spec(b"") }, b"");
    let mut registration = register(worker(1), 4);
    let Command::RegisterWorker { capabilities, .. } = &mut registration else { unreachable!() };
    let cuda = WorkerExtension::CudaVersion("12.4".parse().unwrap());
    capabilities.extensions = [WorkerExtension::RunsClientCode(vec!["sh".into()]), cuda].into();
    let others =
        [submission, registration, Command::Vault(VaultCommand::WriteOff(payee(1))), Command::Replace { job: job(1) }];
    of_access.map(Command::Access).chain(others).collect()
}

/// Several states, one after the other.
pub(super) fn states() -> Vec<u8> {
    life_cycle::samples(LEVEL_6).iter().flat_map(bytes).collect()
}

#[test]
fn formats_of_the_sixth_level_are_read_and_written_unchanged() {
    update();
    assert_eq!(kinds_in("level6.txt", LEVEL_6), 7);
    assert_states("level6.state", LEVEL_6, &states());
}
