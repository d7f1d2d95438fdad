//! Each client's share of the awards and of the backlog.
//!
//! A *client* is the one that a job's token names. Its jobs with the same `client_address` form a *flow*. Without a
//! token, and below the feature level [`EXTENSIONS`], every address is a client with one flow, and all jobs with
//! neither token nor address belong to one client. Flows and clients are known as long as they have an unfinished job.
//!
//! *Awards* are shared by start-time fair queueing. Virtual time counts awards. A flow's `pass` is the virtual time at
//! which its next job is due. An award advances virtual time to the `pass`, and the `pass` by the number of the
//! client's flows with open jobs. A new flow starts behind these. So a client gains nothing from more addresses, and
//! being idle saves up no turns. A flow that was skipped because no worker fitted its jobs catches up by at most one
//! slice.
//!
//! *The backlog* is shared by what is free of it: a client that has more than [`GREED`] times the free space gets no
//! more. So a single client can use nearly all of it without locking out the next one, and when space is short,
//! clients with few jobs take precedence. The flows of a client share its part by the same rule.
//!
//! Only `pass` is stored. The other counts are computed from the jobs by [`crate::state::index`].

use crate::access::ClientId;
use crate::basics::cow_map::Map;
use crate::basics::feature_level::EXTENSIONS;
use crate::jobs::job::{JobSpec, Source};
use crate::workers::matching::Class;

/// Awards in a slice. Within a slice flows count as equal, and priority decides.
pub(crate) const EVEN_AWARDS: u64 = 16;

/// A client may use this many times the free space: 90 % of the backlog if it is alone.
const GREED: usize = 9;

pub(crate) type Client = u64;
pub(crate) type Flow = u64;

/// The client and the flow of a job, as digests. They are equal if the flow has no address of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) client: Client,
    pub(crate) flow: Flow,
}

impl Owner {
    pub(crate) fn of(source: Source, spec: &JobSpec, level: u32) -> Self {
        let digest = |token: &[u8], address: &str| {
            let digest: [u8; 32] = blake3::Hasher::new().update(token).update(address.as_bytes()).finalize().into();
            digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
        };
        let client = match (spec.client_address.as_deref(), source) {
            (Some(address), Source::Client(ClientId(id))) if level >= EXTENSIONS => {
                return Self { client: u64::from_be_bytes(id), flow: digest(&id, address) };
            }
            (Some(address), _) => digest(&[], address),
            (None, Source::Client(ClientId(id))) => u64::from_be_bytes(id),
            (None, _) => 0,
        };
        Self { client, flow: client }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientShares {
    flows: Map<Flow, FlowShare>,
    clients: Map<Client, ClientShare>,
    /// The number of a client's flows with open jobs of a class.
    classes: Map<(Client, Class), usize>,
    /// Virtual time.
    now: u64,
    /// Awards ever made.
    awards: u64,
}

/// Unfinished jobs, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) jobs: usize,
    pub(crate) bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FlowShare {
    pass: u64,
    client: Client,
    backlog: Backlog,
    /// Classes among the open jobs.
    classes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ClientShare {
    backlog: Backlog,
    /// Classes among the open jobs.
    classes: usize,
    /// Flows with open jobs.
    open_flows: usize,
}

/// Virtual start time of a flow's next award. A skipped flow catches up only within the present slice.
pub(crate) fn start(pass: u64, now: u64) -> u64 {
    pass.max(now / EVEN_AWARDS * EVEN_AWARDS)
}

/// The most that a client may have to get more, if `taken` of `all` is in use.
pub fn share(taken: usize, all: usize) -> usize {
    all.saturating_sub(taken).saturating_mul(GREED)
}

/// Adds or subtracts one. Returns whether the number was or has become 0.
fn count(number: &mut usize, more: bool) -> bool {
    let was = *number;
    *number = if more { was.saturating_add(1) } else { was.saturating_sub(1) };
    was == 0 || *number == 0
}

impl ClientShares {
    /// Restores stored data; the counts are 0 until the jobs are indexed.
    pub(crate) fn from_parts(now: u64, awards: u64, passes: Map<Flow, u64>) -> Self {
        let mut flows = Map::default();
        for (flow, pass) in passes.iter() {
            flows.insert(*flow, FlowShare { pass: *pass, ..FlowShare::default() });
        }
        Self { flows, now, awards, ..Self::default() }
    }

    pub(crate) fn passes(&self) -> impl Iterator<Item = (Flow, u64)> {
        self.flows.iter().map(|(flow, share)| (*flow, share.pass))
    }

    pub(crate) fn len(&self) -> usize {
        self.flows.len()
    }

    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn awards(&self) -> u64 {
        self.awards
    }

    /// Whether every flow has an unfinished job.
    pub(crate) fn are_used(&self) -> bool {
        self.flows.iter().all(|(_, share)| share.backlog.jobs > 0)
    }

    /// Virtual time at which the flow's next job is due.
    pub(crate) fn pass(&self, flow: Flow) -> u64 {
        self.flows.get(&flow).map_or(self.now, |share| share.pass)
    }

    /// The virtual time that an award costs the flow: one, and one for each other open flow of its client.
    pub(crate) fn stride(&self, flow: Flow) -> u64 {
        let open = |share: &FlowShare| self.client(share.client).open_flows + usize::from(share.classes == 0);
        self.flows.get(&flow).map_or(1, open) as u64
    }

    pub(crate) fn client_of(&self, flow: Flow) -> Client {
        self.flows.get(&flow).map_or(flow, |share| share.client)
    }

    fn client(&self, client: Client) -> ClientShare {
        self.clients.get(&client).copied().unwrap_or_default()
    }

    /// Number of classes among the client's open jobs, `class` included.
    pub(crate) fn classes_with(&self, client: Client, class: Class) -> usize {
        self.client(client).classes + usize::from(!self.classes.contains(&(client, class)))
    }

    /// The backlog of the client, and that of the flow.
    pub(crate) fn backlogs(&self, owner: Owner) -> (Backlog, Backlog) {
        (self.client(owner.client).backlog, self.flows.get(&owner.flow).map(|share| share.backlog).unwrap_or_default())
    }

    /// Bytes of the unfinished jobs of the client that a token names.
    pub(crate) fn bytes_of(&self, ClientId(id): ClientId) -> usize {
        self.client(u64::from_be_bytes(id)).backlog.bytes
    }

    /// The number of these jobs.
    pub(crate) fn jobs_of(&self, ClientId(id): ClientId) -> usize {
        self.client(u64::from_be_bytes(id)).backlog.jobs
    }

    fn shares_of(&mut self, flow: Flow) -> Option<(&mut FlowShare, &mut ClientShare)> {
        let flow = self.flows.get_mut(&flow)?;
        let client = self.clients.get_mut(&flow.client)?;
        Some((flow, client))
    }

    /// The flow has one more unfinished job.
    pub(crate) fn join(&mut self, Owner { client, flow }: Owner) {
        let mut of_client = self.client(client);
        let pass = self.now.saturating_add(of_client.open_flows as u64);
        let mut of_flow = self.flows.get(&flow).copied().unwrap_or(FlowShare { pass, ..FlowShare::default() });
        of_flow.client = client;
        of_flow.backlog.jobs += 1;
        of_client.backlog.jobs += 1;
        self.flows.insert(flow, of_flow);
        self.clients.insert(client, of_client);
    }

    /// One job of the flow has ended.
    pub(crate) fn leave(&mut self, flow: Flow) {
        let Some((of_flow, of_client)) = self.shares_of(flow) else { return };
        let (client, was_last_of_client) = (of_flow.client, count(&mut of_client.backlog.jobs, false));
        if count(&mut of_flow.backlog.jobs, false) {
            self.flows.remove(&flow);
        }
        if was_last_of_client {
            self.clients.remove(&client);
        }
    }

    /// The size of one of the flow's jobs changed from `was` to `is` bytes.
    pub(crate) fn weigh(&mut self, flow: Flow, was: usize, is: usize) {
        if was != is
            && let Some((flow, client)) = self.shares_of(flow)
        {
            for backlog in [&mut flow.backlog, &mut client.backlog] {
                backlog.bytes = backlog.bytes.saturating_add(is).saturating_sub(was);
            }
        }
    }

    /// The flow has got its first open job of the class, or lost its last one.
    pub(crate) fn count_class(&mut self, flow: Flow, class: Class, more: bool) {
        let Some(key) = self.flows.get(&flow).map(|share| (share.client, class)) else { return };
        let mut flows = self.classes.remove(&key).unwrap_or(0);
        let changes_classes = count(&mut flows, more);
        if flows > 0 {
            self.classes.insert(key, flows);
        }
        let Some((flow, client)) = self.shares_of(flow) else { return };
        if changes_classes {
            count(&mut client.classes, more);
        }
        if count(&mut flow.classes, more) {
            count(&mut client.open_flows, more);
        }
    }

    /// Charges the flow for an award. Returns its slices before and after.
    pub(crate) fn charge(&mut self, flow: Flow) -> (u64, u64) {
        self.awards = self.awards.saturating_add(1);
        let (now, stride) = (self.now, self.stride(flow));
        let Some(share) = self.flows.get_mut(&flow) else { return (0, 0) };
        let was = share.pass;
        let start = start(was, now);
        share.pass = start.saturating_add(stride);
        self.now = now.max(start);
        (was / EVEN_AWARDS, share.pass / EVEN_AWARDS)
    }
}
