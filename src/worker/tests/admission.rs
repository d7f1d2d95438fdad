//! Tests of a worker in a closed cluster.

use ciro_domain::access::WorkerInvitation;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_asks_until_an_operator_has_admitted_it() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    leader.set_temper(Temper::Closed);
    let worker = Worker::start(&story.directory, &[&leader], &story.tasks);
    leader.hear(|heard| matches!(heard, Heard::NotAdmitted)).await;
    leader.set_temper(Temper::Accepting);
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_admits_a_worker_at_once() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    leader.set_temper(Temper::Closed);
    let invitation = WorkerInvitation([7; 32]);
    let settings = Settings { invitation: Some(invitation), ..settings(&story.directory, &[&leader]) };
    let worker = Worker::start_with(settings, &story.tasks);
    let shown = leader.hear(|heard| matches!(heard, Heard::Redeemed(_))).await;
    assert!(matches!(shown, Heard::Redeemed(secret) if secret == invitation.0.as_slice()));
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_the_cluster_refuses_ends_its_attempts_with_their_leases() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let worker = story.worker(&mut leader, &[]).await;
    leader.assign(worker.id, SCRIPT, attempt(1, 1), "exec sleep 600", 500).await;
    leader.set_temper(Temper::Closed);
    leader.disown_until(worker.id, |heard| matches!(heard, Heard::NotAdmitted)).await;
    assert_eq!(failure_code(&leader.hear_report(attempt(1, 1)).await), ("lease_lost", true));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_would_pay_an_earlier_address_is_refused_and_the_worker_registers_again() {
    let story = Story::new();
    let mut leader = Coordinator::start(1).await;
    let mut settings = settings(&story.directory, &[&leader]);
    let address = "0xabc".parse().unwrap();
    settings.capabilities.payout_address = Some(address);
    let worker = Worker::start_with(settings, &story.tasks);
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    leader.announce_until_answered(SCRIPT, attempt(1, 1)).await;
    assert_eq!(leader.assign_for(worker.id, SCRIPT, attempt(1, 1), "0xdef").await.code, "not_ready");
    leader.hear(|heard| matches!(heard, Heard::Registered(_))).await;
    assert!(leader.assign_for(worker.id, SCRIPT, attempt(1, 2), &address.to_string()).await.accepted);
    worker.stop().await;
}
