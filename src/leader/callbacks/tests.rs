//! The duty on a single-node log, with receivers that answer, refuse, hang, redirect and flood.

use std::sync::Arc;
use std::time::Duration;

use ciro_base::clock;
use ciro_base::egress::test_server::Https;
use ciro_base::egress::{Authority, Resolver};
use ciro_base::tasks::Tasks;
use ciro_base::test_http::{Connection, Listener, response};
use ciro_consensus::Raft;
use ciro_domain::jobs::callback::CallbackOutcome;
use ciro_domain::jobs::job::{JobSpec, Source};
use ciro_domain::jobs::messages::Submit;
use ciro_domain::testing::fixtures;
use ciro_domain::{Command, Digest, JobId};
use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::retry_schedule::{Answer, ReceiverHealth};
use super::{Callbacks, Settings, run};
use crate::{TermContext, test_leader};

/// Longer than any wait in these tests takes, even while the machine compiles.
const LIMIT: Duration = Duration::from_secs(60);

/// A leader without duties.
struct Bench {
    term: TermContext,
    tasks: Tasks,
    _raft: Raft,
    _dir: tempfile::TempDir,
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

impl Bench {
    async fn new(allow_private: bool, max_age: Duration) -> Self {
        Self::trusting(allow_private, max_age, vec![]).await
    }

    async fn trusting(allow_private: bool, max_age: Duration, authorities: Vec<Authority>) -> Self {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let (mut term, raft) = test_leader::start(dir.path(), &tasks).await;
        let settings = Settings { network: "test-net".to_owned(), allow_private, max_age, key: None, authorities };
        term.context.callbacks = Some(Callbacks::new(settings).unwrap());
        Self { term, tasks, _raft: raft, _dir: dir }
    }

    /// Submits a job with callback URL `url` and ends it at once.
    async fn ended(&self, n: u64, url: &str) {
        let cancel = Command::Cancel { job: job(n), reason: "no longer wanted".to_owned() };
        let client = &self.term.context.client;
        for reply in client.submit_many(vec![submit(n, url), cancel], LIMIT).await.unwrap().replies {
            reply.unwrap();
        }
    }

    fn called(&self, n: u64) -> Option<CallbackOutcome> {
        let client = &self.term.context.client;
        client.read(|state| state.job(job(n)).and_then(|job| job.callback.as_ref()?.called.clone()))
    }

    fn waiting(&self) -> usize {
        self.term.context.client.read(|state| state.callbacks().len())
    }

    /// Runs the duty until `done`, then drops it.
    async fn run_until(&self, what: &str, term: &TermContext, done: impl Fn() -> bool) {
        let begun = clock::instant();
        tokio::select! {
            () = run(term.clone()) => panic!("the duty ended"),
            () = async {
                while !done() {
                    assert!(begun.elapsed() < LIMIT, "waited too long for {what}");
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            } => {}
        }
    }
}

fn job(n: u64) -> JobId {
    JobId::from_key("test", &n.to_string())
}

fn submit(n: u64, url: &str) -> Command {
    let spec = JobSpec { callback_url: Some(url.into()), ..fixtures::spec() };
    let fingerprint = Digest::of(&n.to_be_bytes());
    Command::Submit(Box::new(Submit {
        id: job(n),
        spec,
        payload: Some(b"in".to_vec()),
        fingerprint,
        source: Source::Api,
    }))
}

/// An HTTP server that answers by path and counts how often each was posted to.
#[derive(Clone)]
struct Receiver {
    address: String,
    paths: Arc<Mutex<Vec<String>>>,
}

impl Receiver {
    async fn start(tasks: &Tasks) -> Self {
        let listener = Listener::bind().await;
        let receiver = Self { address: listener.address().to_string(), paths: Arc::default() };
        let serving = receiver.clone();
        listener.serve(tasks, move |connection| serving.clone().serve(connection));
        receiver
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    fn posts(&self, path: &str) -> usize {
        self.paths.lock().iter().filter(|posted| *posted == path).count()
    }

    async fn serve(self, mut connection: Connection) -> std::io::Result<()> {
        loop {
            let path = connection.request().await?.path;
            self.paths.lock().push(path.clone());
            let answer = match path.as_str() {
                "/hang" => std::future::pending().await,
                "/moved" => response(302, &[&format!("location: {}", self.url("/inside"))], ""),
                "/busy" => response(429, &["retry-after: 3600"], ""),
                "/no" => response(500, &[], ""),
                "/gone" => response(410, &[], ""),
                "/flood" => return flood(connection).await,
                _ => b"HTTP/1.1 204 Yes\r\n\r\n".to_vec(),
            };
            connection.send(answer).await?;
        }
    }
}

async fn flood(mut connection: Connection) -> std::io::Result<()> {
    connection.send("HTTP/1.1 200 Yes\r\ncontent-length: 1000000000000\r\n\r\n").await?;
    loop {
        connection.send([b'x'; 4_096]).await?;
    }
}

const HOUR: Duration = Duration::from_secs(3_600);

fn delivered(called: Option<CallbackOutcome>) -> bool {
    matches!(called, Some(CallbackOutcome::Delivered { .. }))
}

#[tokio::test]
async fn receivers_that_answer_are_served_while_others_hang_refuse_or_flood() {
    let bench = Bench::new(true, HOUR).await;
    let (receiver, hanging) = (Receiver::start(&bench.tasks).await, Receiver::start(&bench.tasks).await);
    for n in 0..20 {
        bench.ended(n, &hanging.url("/hang")).await;
    }
    for (n, path) in [(100, "/no"), (101, "/moved"), (102, "/flood"), (103, "/gone")] {
        bench.ended(n, &receiver.url(path)).await;
    }
    for n in 200..250 {
        bench.ended(n, &receiver.url("/fine")).await;
    }
    bench
        .run_until("all that can be told", &bench.term, || {
            (200..250).all(|n| delivered(bench.called(n)))
                && delivered(bench.called(102))
                && bench.called(103).is_some()
                && ["/no", "/moved"].iter().all(|path| receiver.posts(path) > 0)
        })
        .await;
    assert_eq!(receiver.posts("/fine"), 50, "every notice was posted once");
    assert_eq!(bench.called(103), Some(CallbackOutcome::GivenUp { tries: 1, code: "http_410".into() }));
    assert_eq!((bench.called(100), bench.called(101)), (None, None), "these notices are retried");
    assert_eq!(receiver.posts("/inside"), 0, "no redirect is followed");
    assert!((1..=8).contains(&hanging.posts("/hang")), "{} at a time", hanging.posts("/hang"));
    assert_eq!(bench.waiting(), 22);
}

#[tokio::test]
async fn known_receivers_are_served_while_name_lookups_of_new_ones_hang() {
    let mut bench = Bench::new(true, HOUR).await;
    let resolvers = [(); 3].map(|()| Arc::new(Resolver::new(true)));
    let settings = Settings::clone(&bench.term.context.callbacks.as_ref().unwrap().settings);
    bench.term.context.callbacks = Some(Callbacks::resolving(settings, &resolvers).unwrap());
    let receiver = Receiver::start(&bench.tasks).await;
    let url = receiver.url("/fine").replace("127.0.0.1", "localhost");
    bench.ended(1, &url).await;
    let then = async {
        while !delivered(bench.called(1)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // New receivers, and those that do not answer.
        resolvers[1..].iter().for_each(|resolver| resolver.hang());
        bench.ended(2, &url).await;
    };
    tokio::join!(bench.run_until("the second post", &bench.term, || delivered(bench.called(2))), then);
}

#[tokio::test]
async fn a_receiver_is_posted_to_by_https_if_its_authority_is_trusted() {
    let server = Https::start(b"").await;
    let stranger = Bench::new(true, Duration::from_secs(1)).await;
    stranger.ended(1, &server.url("localhost", "/done")).await;
    stranger.run_until("the end of it", &stranger.term, || stranger.waiting() == 0).await;
    assert!(matches!(stranger.called(1), Some(CallbackOutcome::GivenUp { tries: 3, code }) if &*code == "unreachable"));
    assert_eq!(server.answered(), 0, "nothing was posted to an untrusted server");

    let authority = server.trusted();
    let bench = Bench::trusting(true, HOUR, vec![authority]).await;
    bench.ended(2, &server.url("localhost", "/done")).await;
    // The certificate is for another name.
    bench.ended(3, &server.url("127.0.0.1", "/done")).await;
    bench.run_until("a post", &bench.term, || delivered(bench.called(2))).await;
    assert_eq!((server.answered(), bench.called(3)), (1, None));
}

#[tokio::test]
async fn retry_after_is_respected() {
    let bench = Bench::new(true, HOUR).await;
    let (busy, other) = (Receiver::start(&bench.tasks).await, Receiver::start(&bench.tasks).await);
    bench.ended(1, &busy.url("/busy")).await;
    bench.run_until("a first try", &bench.term, || busy.posts("/busy") == 1).await;
    for n in 2..30 {
        bench.ended(n, &busy.url("/busy")).await;
        bench.ended(n + 100, &other.url("/fine")).await;
    }
    let told = || (2..30).all(|n| delivered(bench.called(n + 100)));
    bench.run_until("the others", &bench.term, told).await;
    // The duty was restarted, so it does not know the Retry-After and posts again, a few notices at a time.
    assert!(busy.posts("/busy") <= 10, "{} posts although it asked for an hour", busy.posts("/busy"));
}

#[tokio::test]
async fn a_notice_that_fails_for_too_long_is_given_up_and_the_reason_recorded() {
    let bench = Bench::new(true, Duration::from_secs(1)).await;
    let receiver = Receiver::start(&bench.tasks).await;
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closed = format!("http://{}/", nobody.local_addr().unwrap());
    drop(nobody);
    bench.ended(1, &receiver.url("/no")).await;
    bench.ended(2, &closed).await;
    bench.run_until("the end of it", &bench.term, || bench.waiting() == 0).await;
    let given_up = |n| match bench.called(n) {
        Some(CallbackOutcome::GivenUp { tries, code }) => (tries, code.into_string()),
        other => panic!("{n}: {other:?}"),
    };
    assert_eq!(given_up(1), (3, "http_500".to_owned()));
    assert_eq!(given_up(2), (3, "unreachable".to_owned()));
    assert_eq!(receiver.posts("/no"), 3);
}

#[tokio::test]
async fn an_attempt_ends_at_its_time_limit_and_earlier_at_a_new_receiver() {
    let bench = Bench::new(true, HOUR).await;
    let receiver = Receiver::start(&bench.tasks).await;
    bench.ended(1, &receiver.url("/hang")).await;
    let notice = bench.term.context.client.read(|state| state.callbacks().after(0).next().cloned()).unwrap();
    for (timeout, is_new, expected) in [(1, true, 1), (1, false, 1), (3, true, 2)] {
        let callbacks = bench.term.context.callbacks.clone().unwrap().with_timeout(Duration::from_secs(timeout));
        let (answer, why) = callbacks.post(&notice, ReceiverHealth::New, is_new).await;
        assert_eq!((answer, why), (Answer::Silent { code: "timeout" }, format!("no answer within {expected} s")));
    }
}

#[tokio::test]
async fn the_tries_of_a_notice_are_known_while_the_duty_runs() {
    let bench = Bench::new(true, HOUR).await;
    let receiver = Receiver::start(&bench.tasks).await;
    bench.ended(1, &receiver.url("/moved")).await;
    let event = bench.term.context.client.read(|state| state.callbacks().after(0).next().unwrap().event);
    let callbacks = bench.term.context.callbacks.clone().unwrap();
    let redirected = || callbacks.tries(event).is_some_and(|told| told.error.as_deref() == Some("http_302"));
    bench.run_until("the first try", &bench.term, redirected).await;
    assert_eq!(callbacks.tries(event), None, "the duty has ended");
}

#[tokio::test]
async fn private_addresses_are_refused_as_numbers_and_as_names() {
    let bench = Bench::new(false, HOUR).await;
    let receiver = Receiver::start(&bench.tasks).await;
    bench.ended(1, &receiver.url("/fine")).await;
    bench.ended(2, &receiver.url("/fine").replace("127.0.0.1", "localhost")).await;
    bench.ended(3, "http://[::ffff:169.254.169.254]/latest/meta-data").await;
    bench.run_until("an answer", &bench.term, || bench.waiting() == 0).await;
    for n in 1..=3 {
        assert_eq!(
            bench.called(n),
            Some(CallbackOutcome::GivenUp { tries: 1, code: "forbidden_address".into() }),
            "{n}"
        );
    }
    assert_eq!(receiver.posts("/fine"), 0);
}

#[tokio::test]
async fn a_deposed_leader_records_no_outcomes() {
    let bench = Bench::new(true, HOUR).await;
    let receiver = Receiver::start(&bench.tasks).await;
    bench.ended(1, &receiver.url("/fine")).await;
    let deposed = TermContext { number: bench.term.number + 1, context: bench.term.context.clone() };
    bench.run_until("its post", &deposed, || receiver.posts("/fine") == 1).await;
    assert_eq!((bench.called(1), bench.waiting()), (None, 1));
    bench.run_until("its successor", &bench.term, || bench.waiting() == 0).await;
    assert!(delivered(bench.called(1)));
    assert_eq!(receiver.posts("/fine"), 2);
}
