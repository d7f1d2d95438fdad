//! The duties of a node that believes to be the leader, in virtual time.
//!
//! Their decisions are the real code, through [`crate::sim_duties`]. Each duty runs at its interval, waits for the
//! result of its commands, and may crash between any two steps. The duties of a deposed leader continue until it
//! notices.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ciro_base::wire::proto::mesh::v1::{self as proto, coordinator_request::Body};
use ciro_consensus::Error;
use ciro_domain::basics::felt::Felt;
use ciro_domain::journal::kafka::{Ingest, IntakeItem, Item};
use ciro_domain::money::chain::{Block, ChainCommand, Transaction};
use ciro_domain::{Command, Digest, WorkerId};
use rand::RngExt as _;
use tokio::sync::oneshot;

use super::broker::{PARTITION, Sent};
use super::contract::with_doubled_amounts;
use super::faults::Defect;
use super::log::Outcome;
use super::world::{World, note};
use crate::sim_duties::settle::{self, Request, Settlement};
use crate::sim_duties::{Market, Publisher, WorkerDuties, WorkerRequest, overdue};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    Market,
    Leases,
    FailureDetector,
    Reconcile,
    Dispatch,
    Deadlines,
    LogTick,
    Publish,
    Cursor,
    KafkaIntake,
    Settle,
}

/// The duties with their intervals in milliseconds.
const DUTIES: [(Duty, u64); 11] = [
    (Duty::Market, 120),
    (Duty::Leases, 400),
    (Duty::FailureDetector, 400),
    (Duty::Reconcile, 400),
    (Duty::Dispatch, 150),
    (Duty::Deadlines, 400),
    (Duty::LogTick, 10_000),
    (Duty::Publish, 200),
    (Duty::Cursor, 150),
    (Duty::KafkaIntake, 300),
    (Duty::Settle, 300),
];

/// Least interval between repeated stop orders to a worker, in milliseconds.
const STOP_INTERVAL: u64 = 500;

pub(super) struct Duties {
    pub market: Market,
    workers: WorkerDuties,
    publisher: Option<Publisher>,
    settlement: Settlement,
    /// Duties that wait for an answer.
    busy: BTreeSet<Duty>,
    stopped: BTreeMap<WorkerId, u64>,
}

/// The node, life and term in which a duty runs.
#[derive(Clone, Copy)]
struct Leader {
    node: usize,
    life: u32,
    term: u64,
}

impl World {
    pub(super) fn start_term(&mut self, node: usize, life: u32, term: u64) {
        let current = self.nodes[node].up && self.nodes[node].life == life;
        if !current || self.log.leader != Some(node) || self.log.term != term {
            return;
        }
        note!(self, "node {node} leads in term {term}");
        let mut market = Market::new(term);
        market.overcommits = self.defect == Some(Defect::Overcommitted);
        let it = &mut self.nodes[node];
        it.leads = Some(term);
        it.hint = Some(node);
        it.duties = Some(Box::new(Duties {
            market,
            workers: WorkerDuties::default(),
            publisher: None,
            settlement: Settlement::default(),
            busy: BTreeSet::new(),
            stopped: BTreeMap::new(),
        }));
        // Nothing is settled before the contract's events are read.
        let to = Block { number: 0, hash: Felt::ZERO };
        let followed = ChainCommand::EventsRead { from: 0, to, jobs: vec![], payments: vec![] };
        self.submit(node, Some(term), vec![Command::Chain(followed)], |_, _| {});
        for (duty, period) in DUTIES {
            let first = self.between(1, period);
            self.after(first, "duty", move |world| world.duty(Leader { node, life, term }, duty, period));
        }
    }

    fn duty(&mut self, leader: Leader, duty: Duty, period: u64) {
        if !self.leads(leader.node, leader.life, leader.term) {
            return;
        }
        let pause = self.nodes[leader.node].paused_until.saturating_sub(self.now);
        if pause == 0 && !self.duties(leader).busy.contains(&duty) {
            self.step(leader, duty);
        }
        let next = pause + self.between(period / 2, period * 3 / 2);
        self.after(next, "duty", move |world| world.duty(leader, duty, period));
    }

    fn step(&mut self, leader: Leader, duty: Duty) {
        match duty {
            Duty::Market => self.market(leader),
            Duty::Leases => self.leases(leader),
            Duty::FailureDetector => self.failure_detector(leader),
            Duty::Reconcile => self.reconcile(leader),
            Duty::Dispatch => self.dispatch(leader),
            Duty::Deadlines => {
                let mut commands = self.decide(leader, |_, input| overdue(input.state, input.at));
                let at = self.duty_input(leader.node).at;
                let lots = self.nodes[leader.node].state.due_lot_commands(at, 4, || Digest(self.rng.random()));
                commands.extend(lots.into_iter().map(Command::Lot));
                commands.extend(self.child_commands(leader.node));
                self.record(leader, duty, commands, |_, _| {});
            }
            Duty::LogTick => self.log_tick(leader),
            Duty::Publish => self.publish(leader),
            Duty::Cursor => self.cursor(leader),
            Duty::KafkaIntake => self.kafka_intake(leader),
            Duty::Settle => self.settle(leader),
        }
    }

    fn duties(&mut self, leader: Leader) -> &mut Duties {
        self.nodes[leader.node].duties.as_mut().expect("it leads")
    }

    /// Calls `decide` with the duties' memory and what the node knows.
    fn decide<T>(
        &mut self,
        leader: Leader,
        decide: impl FnOnce(&mut Duties, &crate::sim_duties::DutyInput<'_>) -> T,
    ) -> T {
        let mut duties = self.nodes[leader.node].duties.take().expect("it leads");
        let found = decide(&mut duties, &self.duty_input(leader.node));
        self.nodes[leader.node].duties = Some(duties);
        found
    }

    /// Commits commands in this term or not at all. The duty pauses until it knows the outcome.
    fn record(
        &mut self,
        leader: Leader,
        duty: Duty,
        commands: Vec<Command>,
        then: impl FnOnce(&mut Self, Outcome) + 'static,
    ) {
        if commands.is_empty() || self.dies_here(leader.node) {
            return;
        }
        note!(self, "node {} term {} {duty:?}: {}", leader.node, leader.term, shown(&commands));
        self.duties(leader).busy.insert(duty);
        self.submit(leader.node, Some(leader.term), commands, move |world, outcome| {
            if world.leads(leader.node, leader.life, leader.term) {
                world.duties(leader).busy.remove(&duty);
                then(world, outcome);
            }
        });
        self.dies_here(leader.node);
    }

    // ------------------------------------------------------------ market and runs

    fn market(&mut self, leader: Leader) {
        let now = self.instant();
        let awards = match self.duties(leader).market.is_open() {
            true => self.duties(leader).market.close(now),
            false => self.decide(leader, |duties, input| duties.market.decide_waiting(input)).or_else(|| {
                self.open_round(leader);
                None
            }),
        };
        let Some((commit_id, commands)) = awards else { return };
        self.record(leader, Duty::Market, commands, move |world, outcome| {
            if let Outcome::Done(replies) = &outcome {
                world.checks.awards(replies, world.log.leader == Some(leader.node));
            }
            world.duties(leader).market.end_commit(commit_id);
        });
    }

    fn open_round(&mut self, leader: Leader) {
        let round_trips = self.crew.iter().map(|hand| (hand.id, Duration::from_millis(hand.round_trip))).collect();
        for (audiences, message) in self.decide(leader, |duties, input| duties.market.open(input, &round_trips)) {
            note!(self, "node {} term {} announces {} jobs", leader.node, leader.term, message.jobs.len());
            self.checks.seen.shortlists += u64::from(self.duties(leader).market.asks_shortlist());
            self.announce(leader.node, leader.life, &audiences, &message);
        }
    }

    /// Handles bids at a node that may be the leader.
    pub(super) fn receive_bids(&mut self, node: usize, worker: WorkerId, bids: proto::Bids) {
        let (paused, now) = (self.is_paused(node), self.instant());
        if let Some(duties) = self.nodes[node].duties.as_mut().filter(|_| !paused) {
            duties.market.receive(worker, bids, now);
        }
    }

    fn leases(&mut self, leader: Leader) {
        let mut commands = self.decide(leader, |duties, input| duties.workers.leases(input));
        if self.defect == Some(Defect::LeasesForgotten) {
            commands.retain(|command| !matches!(command, Command::Expire { .. }));
        }
        self.record(leader, Duty::Leases, commands, |_, _| {});
        if !self.leads(leader.node, leader.life, leader.term) {
            return;
        }
        let requests = self.decide(leader, |duties, input| duties.workers.renewals(input));
        for WorkerRequest { worker, body, keys, .. } in requests {
            self.request(worker, body, move |world, answer| {
                if answer.is_none() && world.leads(leader.node, leader.life, leader.term) {
                    world.duties(leader).workers.renewal_failed(keys);
                }
            });
        }
    }

    fn failure_detector(&mut self, leader: Leader) {
        let (commands, asked) = self.decide(leader, |duties, input| duties.workers.liveness(input));
        let at = self.instant();
        for worker in asked {
            self.request(worker, Body::Renew(proto::Renew::default()), move |world, answer| {
                if !world.leads(leader.node, leader.life, leader.term) {
                    return;
                }
                match answer {
                    Some(_) => world.nodes[leader.node].heartbeats.answered(worker, at),
                    None => world.duties(leader).workers.ping_failed(worker),
                }
            });
        }
        self.record(leader, Duty::FailureDetector, commands, |_, _| {});
    }

    /// Sends stop orders, but only if a majority still follows this leader.
    fn reconcile(&mut self, leader: Leader) {
        if self.log.leader != Some(leader.node) || self.nodes[leader.node].cut {
            return;
        }
        let now = self.now;
        let stops = self.decide(leader, |_, input| WorkerDuties::stops(input));
        for (worker, stop) in stops {
            let again = self.duties(leader).stopped.get(&worker).is_some_and(|at| now < at + STOP_INTERVAL);
            if !again {
                self.duties(leader).stopped.insert(worker, now);
                self.request(worker, Body::Stop(stop), |_, _| {});
            }
        }
    }

    fn dispatch(&mut self, leader: Leader) {
        let requests = self.decide(leader, |duties, input| duties.workers.assignments(input));
        for request in requests {
            if self.dies_here(leader.node) {
                return;
            }
            self.request(request.worker, request.body.clone(), move |world, answer| {
                if !world.leads(leader.node, leader.life, leader.term) {
                    return;
                }
                let commands = match &answer {
                    Some(items) => world.decide(leader, |_, input| WorkerDuties::outcomes(input, &request, items)),
                    None => vec![],
                };
                let now = world.instant();
                world.duties(leader).workers.delivery_ended(request, answer.is_some(), now);
                if !commands.is_empty() {
                    note!(world, "node {} term {} answers: {}", leader.node, leader.term, shown(&commands));
                    world.submit(leader.node, Some(leader.term), commands, |_, _| {});
                }
            });
        }
    }

    /// Advances the log's clock.
    fn log_tick(&mut self, leader: Leader) {
        if self.decide(leader, |_, input| input.state.needs_tick(input.at)) {
            self.submit(leader.node, Some(leader.term), vec![], |_, _| {});
        }
    }

    // ------------------------------------------------------------ Kafka

    fn publish(&mut self, leader: Leader) {
        let begun = self.decide(leader, |duties, input| {
            if duties.publisher.is_none() {
                match Publisher::begin(input.state) {
                    Ok(publisher) => duties.publisher = Some(publisher),
                    Err(command) => return Err(command),
                }
            }
            Ok(duties.publisher.as_mut().and_then(|publisher| publisher.next(input.state)))
        });
        let batch = match begun {
            Err(command) => return self.record(leader, Duty::Publish, vec![*command], |_, _| {}),
            Ok(None) => return,
            Ok(Some(batch)) => batch,
        };
        if self.dies_here(leader.node) {
            return;
        }
        if self.defect == Some(Defect::CursorEarly) {
            self.duties(leader).publisher.as_mut().expect("it has begun").acknowledged(&batch);
        }
        note!(
            self,
            "node {} term {} publishes {} records through {}",
            leader.node,
            leader.term,
            batch.messages.len(),
            batch.through
        );
        self.duties(leader).busy.insert(Duty::Publish);
        let delay = self.delay();
        self.after(delay, "publish", move |world| {
            let sent = world.take_in(&batch);
            let delay = world.delay();
            world.after(delay, "published", move |world| {
                if !world.leads(leader.node, leader.life, leader.term) {
                    return;
                }
                let duties = world.duties(leader);
                duties.busy.remove(&Duty::Publish);
                if sent == Sent::Acknowledged {
                    duties.publisher.as_mut().expect("it has begun").acknowledged(&batch);
                }
            });
        });
        self.dies_here(leader.node);
    }

    fn cursor(&mut self, leader: Leader) {
        let command = self.decide(leader, |duties, input| duties.publisher.as_mut()?.report(input.state, input.now));
        self.record(leader, Duty::Cursor, command.into_iter().collect(), |_, _| {});
    }

    fn kafka_intake(&mut self, leader: Leader) {
        let next = self.nodes[leader.node].state.kafka().next_offset(&PARTITION()).unwrap_or(0);
        let most = self.between(1, 3);
        let items: Vec<Item> = self
            .clients
            .offered(next, self.now)
            .take(usize::try_from(most).unwrap())
            .map(|(offset, submit)| Item { offset, content: IntakeItem::Job(Box::new(submit.clone())) })
            .collect();
        let Some(last) = items.last().map(|item| item.offset) else { return };
        let ingest = Ingest { cluster: "one".to_owned(), partition: PARTITION(), from: next, items, next: last + 1 };
        self.record(leader, Duty::KafkaIntake, vec![Command::Ingest(Box::new(ingest))], |_, _| {});
    }

    // ------------------------------------------------------------ the chain

    /// Lets settlement continue until it waits, and carries out what it asks for.
    fn settle(&mut self, leader: Leader) {
        if self.is_paused(leader.node) {
            return;
        }
        let down = self.chance(self.faults.sink / 2);
        let chain = self.contract.snapshot(down);
        for request in self.decide(leader, |duties, input| duties.settlement.advance(input, chain)) {
            match request {
                _ if !self.leads(leader.node, leader.life, leader.term) => return,
                Request::Record(acts, answer) => {
                    let commands = acts.into_iter().map(Command::Chain).collect();
                    self.record(leader, Duty::Settle, commands, move |world, outcome| {
                        let _ = answer.send(match outcome {
                            Outcome::Done(replies) => Ok(replies),
                            Outcome::NoLeader => Err(Error::NoLeader),
                            Outcome::Unknown => Err(Error::Timeout),
                        });
                        world.settle(leader);
                    });
                }
                Request::Send(transaction, answer) => self.send(leader, transaction, answer),
            }
        }
    }

    fn send(&mut self, leader: Leader, transaction: Transaction, answer: oneshot::Sender<settle::Sent>) {
        if self.dies_here(leader.node) {
            return;
        }
        let transaction = with_doubled_amounts(transaction, self.defect);
        let Transaction { nonce, epoch, .. } = transaction;
        note!(self, "node {} term {} sends nonce {nonce} epoch {epoch}", leader.node, leader.term);
        let delay = self.delay();
        self.after(delay, "send", move |world| {
            if world.defect == Some(Defect::PaidTwice) {
                world.contract.send_again(&transaction);
            }
            let heard = !world.chance(world.faults.sink);
            let arrives = heard || world.chance(500);
            let sent = if arrives { world.contract.send(transaction) } else { settle::Sent::NoAnswer };
            let sent = if heard { sent } else { settle::Sent::NoAnswer };
            let delay = world.delay();
            world.after(delay, "sent", move |world| {
                if world.leads(leader.node, leader.life, leader.term) {
                    let _ = answer.send(sent);
                    world.settle(leader);
                }
            });
        });
        self.dies_here(leader.node);
    }
}

/// Commands as short text, for the trace.
fn shown(commands: &[Command]) -> String {
    let brief = |command: &Command| format!("{command:?}").chars().take(180).collect::<String>();
    commands.iter().map(brief).collect::<Vec<_>>().join("; ")
}
