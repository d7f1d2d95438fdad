//! Processes that are paused, as by SIGSTOP: their tasks stand still while time passes, and messages wait for them.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::{Poll, Waker};

use super::copies::SEATS;

/// The seat of the process that a task belongs to. `None` for the network, the clients and the faults.
pub type Owner = Option<usize>;

#[derive(Default)]
struct Processes {
    polled: Owner,
    /// For each paused process, the tasks that have something to do.
    paused: [Option<Vec<Waker>>; SEATS],
}

thread_local! {
    static PROCESSES: RefCell<Processes> = RefCell::default();
}

/// Forgets the pauses of an earlier run, which may have ended by a panic.
pub fn reset() {
    PROCESSES.take();
}

pub fn pause(seat: usize) {
    PROCESSES.with_borrow_mut(|it| it.paused[seat] = Some(Vec::new()));
}

pub fn resume(seat: usize) {
    let waiting = PROCESSES.with_borrow_mut(|it| it.paused[seat].take());
    waiting.into_iter().flatten().for_each(Waker::wake);
}

pub fn is_paused(seat: usize) -> bool {
    PROCESSES.with_borrow(|it| it.paused[seat].is_some())
}

/// The owner of the running task.
pub fn owner() -> Owner {
    PROCESSES.with_borrow(|it| it.polled)
}

/// Runs `future` as a part of `owner`, to which the tasks that it spawns then belong.
pub async fn within<F: Future>(owner: Owner, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| {
        if let Some(seat) = owner.filter(|seat| is_paused(*seat)) {
            PROCESSES.with_borrow_mut(|it| it.paused[seat].get_or_insert_default().push(context.waker().clone()));
            return Poll::Pending;
        }
        let outer = PROCESSES.with_borrow_mut(|it| std::mem::replace(&mut it.polled, owner));
        let polled = future.as_mut().poll(context);
        PROCESSES.with_borrow_mut(|it| it.polled = outer);
        polled
    })
    .await
}
