//! The REST API of every node.
//!
//! All requests pass through [`server::router`]. It finds the route, checks parameters, media type and body against the
//! route's declaration, waits for the requested freshness, and calls the handler. On the way back it turns a
//! [`Problem`] into a problem document and adds the headers that every response has. A handler therefore sees valid
//! parameters only, and returns a value or a problem.
//!
//! Routes are data ([`route::Route`]). `/openapi.json` is generated from the same data, so it always describes the
//! running node.
//!
//! [`server`] accepts connections. [`request`], [`respond`], [`problem`], [`lists`] and [`consistency`] serve all
//! handlers. Each of the other modules has the routes of one subject.
//!
//! Invariants
//!
//! * Writes go through [`ciro_consensus::Handle`], and are answered after they are committed and applied on this
//!   node.
//! * Everything that is read from a client has a limit, in bytes and in time.
//! * No error contains the text of a library's error.
//! * No request is read further than its head before [`access`] has decided that its caller may use the route.
//!
//! Deliberately absent: any knowledge of the leader beyond what [`ciro_consensus::Handle`] reports.

mod access;
mod chain;
mod cluster;
mod consistency;
mod events;
mod fair_shares;
mod files;
mod history;
mod jobs;
mod kafka;
mod lists;
mod money;
mod node;
mod openapi;
mod problem;
mod request;
mod respond;
mod route;
mod server;
#[cfg(test)]
mod tests;
mod ui;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

pub use access::origins::origin_of;
pub use access::{Options as AccessOptions, PlainHttp, socket as admin_socket, transport::parse_network};
pub use cluster::answers::Answers;
pub use cluster::member_views::MemberViews;
pub use cluster::separate_cluster::{IGNORED_EXPECT_WARNING, ignored_join_warning};
pub use consistency::session::is_older as is_older_session;
pub use jobs::open_pipes::OpenPipes;
pub use jobs::receipt;
pub use node::health::not_enabled_warning;
pub use problem::{Code, Problem};
pub use server::serve;
pub use server::tls::{Certificates, Error as CertificateError, Files as CertificateFiles};

use ciro_base::egress;
use ciro_base::soft_state::CallbackTries;
use ciro_base::tasks::Tasks;
use ciro_base::telemetry::gauges::Gauges;
use ciro_consensus as consensus;
use ciro_domain::access::AccessCommand;
use ciro_domain::{Applied, Command, NodeId, Timestamp};
use ciro_mesh as mesh;
use ciro_submission::{Callbacks, SubmissionLimits, decode, json_format};

use self::server::pools::Pool;

/// Finds the tries of a waiting callback by the number of its event. `None` unless this node leads.
pub type CallbackTriesLookup = Arc<dyn Fn(u64) -> Option<CallbackTries> + Send + Sync>;

/// What the handlers need from the node. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub client: consensus::Handle,
    pub mesh: mesh::Handle,
    /// For TLS on the API's port.
    pub certificates: Certificates,
    pub heartbeats: ciro_base::soft_state::Heartbeats,
    /// The last rounds in which jobs found no worker.
    pub lost_bids: ciro_base::soft_state::UnplacedRounds,
    pub unreachable: ciro_base::soft_state::UnreachableMembers,
    /// Signs receipts.
    pub identity: mesh::Identity,
    pub info: NodeInfo,
    pub limits: Limits,
    pub files: ciro_files::Files,
    pub backup: ciro_backup::BackupService,
    /// Name of the network, which is also the name of the cluster.
    pub network: String,
    /// `None` if Kafka is disabled.
    pub kafka: Option<ciro_kafka::Handle>,
    /// `None` if settlement is disabled.
    pub chain: Option<ciro_chain::Handle>,
    /// `None` if there is no history of jobs.
    pub database: Option<ciro_database::Handle>,
    pub callback_tries: CallbackTriesLookup,
    pub member_views: MemberViews,
    /// The requests below `/v1`. The node closes it when it begins to stop.
    pub model_requests: tokio_util::task::TaskTracker,
    pub open_pipes: OpenPipes,
}

impl Context {
    /// The node's current values, for a scrape.
    pub fn gauges(&self) -> Gauges {
        node::metrics::gauges(self)
    }
}

#[derive(Clone, Debug)]
pub struct NodeInfo {
    pub version: String,
    pub environment: String,
    pub started: Timestamp,
    /// Members of another cluster that this node was told to join after it had formed its own.
    pub ignored_join: Vec<NodeId>,
    /// The URL at which browsers reach this node, if it is known.
    pub api_url: Option<String>,
    /// `api.public_url`, which may be empty, and the address at which the API listens.
    pub public_url: String,
    pub api_bound: std::net::SocketAddr,
    /// `cluster.expect`.
    pub expected_nodes: u32,
    /// Sections of the configuration that are filled in, but not enabled.
    pub not_enabled: Vec<&'static str>,
}

/// The limits of the API, and what happens when they are exceeded. Clients share them, see [`server::pools`].
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections of clients. Requests on further ones get 429.
    pub connections: usize,
    /// Time for a request's head. Also the time after which an idle connection is closed.
    pub header_timeout: Duration,
    /// Time for a request's body. Then the answer is 408.
    pub body_timeout: Duration,
    /// Time for a client to accept the data sent to it. Then the connection is closed.
    pub stall: Duration,
    /// Bytes of a body. Larger ones get 413.
    pub body_bytes: usize,
    /// Bytes of the body of a batch. Larger ones get 413.
    pub batch_bytes: usize,
    /// Items of a batch. Larger ones get 422.
    pub batch_items: usize,
    /// Limits of a submission. 413 if the input is too large, 422 for the rest.
    pub submission_limits: SubmissionLimits,
    /// Time for a write to be committed and applied. Then the answer is 503.
    pub write_deadline: Duration,
    /// Time for a read to become as fresh as requested. Then the answer is 503.
    pub read_deadline: Duration,
    /// Jobs that are being submitted with tokens. Further ones get 429.
    pub submissions: usize,
    /// Open event streams. Further ones get 429.
    pub streams: usize,
    /// Requests that wait for a job to end. Further ones get 429.
    pub waits: usize,
    /// Large outputs and files that are being sent to clients. Each takes 4 MiB. Further ones get 429.
    pub downloads: usize,
    /// Requests that wait for a read of the chain. Further ones get 429.
    pub chain_reads: usize,
    /// Time for active requests to finish when the node stops. Then their connections are closed.
    pub drain: Duration,
    pub access: access::Options,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 2_048,
            // Longer than load balancers keep idle connections (60 s). Otherwise they could send a request on a
            // connection that this node has just closed.
            header_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(30),
            stall: Duration::from_secs(30),
            body_bytes: 1 << 20,
            batch_bytes: 64 << 20,
            batch_items: 10_000,
            submission_limits: SubmissionLimits {
                callbacks: Some(Callbacks { allow_private: false }),
                ..SubmissionLimits::from(256 << 10)
            },
            write_deadline: Duration::from_secs(10),
            read_deadline: Duration::from_secs(5),
            submissions: 5_000,
            streams: 256,
            waits: 4_096,
            downloads: 32,
            chain_reads: 4,
            drain: Duration::from_millis(2_500),
            access: access::Options::default(),
        }
    }
}

/// What a handler gets: the context, and the shared state of the running server.
#[derive(Clone)]
struct Api {
    context: Arc<Context>,
    tasks: Tasks,
    connections: Pool,
    submissions: Pool,
    streams: Pool,
    waits: Pool,
    downloads: Pool,
    chain_reads: Pool,
    /// Questions to the leader about callbacks.
    callback_questions: Arc<Semaphore>,
    callback_hosts: Arc<egress::Resolver>,
    contract: Arc<openapi::Contract>,
    job_summary: Arc<jobs::SummaryCache>,
    too_low: Arc<jobs::too_low::Cache>,
    elections: Arc<cluster::elections::Elections>,
    cluster_warning: Arc<cluster::separate_cluster::WarningCache>,
    access: Arc<access::Counters>,
    catch_up: Arc<consistency::catch_up::Rounds>,
}

impl Api {
    fn new(context: Context, tasks: Tasks, routes: &[route::Route]) -> Self {
        let allows_private_callbacks = context.limits.submission_limits.callbacks.is_some_and(|it| it.allow_private);
        Self {
            connections: Pool::new("connections", context.limits.connections),
            submissions: Pool::new("submissions in progress", context.limits.submissions),
            streams: Pool::new("event streams and logs", context.limits.streams),
            waits: Pool::new("waiting requests", context.limits.waits),
            downloads: Pool::new("downloads", context.limits.downloads),
            chain_reads: Pool::new("reads of the chain", context.limits.chain_reads),
            callback_questions: Arc::new(Semaphore::new(jobs::CALLBACK_QUESTIONS_MAX)),
            callback_hosts: Arc::new(egress::Resolver::new(allows_private_callbacks)),
            contract: Arc::new(openapi::Contract::of(routes, &context.info.version, &context.limits)),
            job_summary: Arc::default(),
            too_low: Arc::default(),
            elections: cluster::elections::Elections::watch(context.client.clone(), &tasks),
            cluster_warning: Arc::default(),
            access: Arc::default(),
            catch_up: Arc::default(),
            context: Arc::new(context),
            tasks,
        }
    }

    fn client(&self) -> &consensus::Handle {
        &self.context.client
    }

    fn limits(&self) -> &Limits {
        &self.context.limits
    }

    /// Writes a command to the log. Returns the log index, and whether the command changed anything.
    async fn write(&self, command: Command) -> Result<(u64, bool), Problem> {
        let (index, reply) = self.client().submit(command, self.limits().write_deadline).await?;
        Ok((index, reply? != Applied::Unchanged))
    }

    /// Adds an action to the audit that is no command of its own. Call this first: if it fails, the action must not be
    /// done.
    async fn note(&self, action: &str, target: String) -> Result<(), Problem> {
        self.write(Command::Access(AccessCommand::Note { action: action.to_owned(), target })).await.map(drop)
    }

    /// Runs what takes long away from the threads that carry Raft.
    async fn run_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Problem> {
        let working = self.tasks.spawn_blocking(work);
        working.await.map_err(|_| Problem::new(Code::Stopping, "this node is shutting down"))
    }
}

/// Every route of the node.
fn routes(limits: &Limits) -> Vec<route::Route> {
    [
        node::health::routes(),
        node::status::routes(),
        node::metrics::routes(),
        jobs::routes(limits),
        files::routes(),
        workers::routes(),
        fair_shares::routes(),
        cluster::network::routes(),
        chain::routes(),
        kafka::routes(),
        history::routes(),
        cluster::routes(),
        cluster::addresses::routes(),
        cluster::elections::routes(),
        cluster::members::routes(),
        cluster::backup::routes(),
        access::routes(),
        money::routes(),
        events::routes(),
        openapi::routes(),
        ui::routes(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
