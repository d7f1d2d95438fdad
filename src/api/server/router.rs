//! The common path of all requests and responses.

use std::sync::Arc;

use ciro_base::tasks::Tasks;
use ciro_base::{clock, telemetry};
use ciro_consensus::{NodeSummary, writes_until};
use ciro_domain::access::Right;
use ciro_domain::{NodeId, State};
use hyper::body::Body as _;
use parking_lot::Mutex;
use tracing::Instrument;
use warp::Filter;
use warp::filters::BoxedFilter;
use warp::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use warp::reply::Response;

use super::pools::{Holder, Pool};
use super::web_socket;
use crate::access::{self, Connection, Need, Scope, origins, token_expiry};
use crate::cluster::addresses;
use crate::consistency::{self, catch_up, deadline, session};
use crate::jobs::outdated;
use crate::jobs::read::{newest_source_of, read_any_job, source_of};
use crate::problem::{Code, Problem};
use crate::request::{Request, SharedBody, UnreadBody, body_memory, params, request_id};
use crate::route::{Effect, Route};
use crate::{Api, Context, respond};

/// The routes and what their handlers need.
pub struct Router {
    api: Api,
    routes: Vec<Route>,
    room: Pool,
    /// This node's id, as text.
    node: HeaderValue,
    /// The last known leader and its id as text, which every response contains.
    leader: Mutex<Option<(NodeId, HeaderValue)>>,
}

/// A request as warp delivers it.
pub struct Inbound {
    pub method: Method,
    pub path: String,
    pub query: Vec<(String, String)>,
    pub headers: Arc<HeaderMap>,
    pub body: SharedBody,
    pub before: StateBefore,
    pub connection: Arc<Connection>,
    /// Whether the connection is closed after the answer.
    pub is_last: bool,
}

/// The staleness of a node that has not heard a leader yet. Higher than any other value.
const UNHEARD: u64 = u64::MAX;

/// Measured just before the handler read the state.
#[derive(Clone, Copy, Default)]
pub struct StateBefore {
    /// 0 if no handler was called.
    staleness_ms: u64,
    /// Only for reads. The response to a write names an index that includes the write.
    applied: Option<u64>,
}

impl StateBefore {
    /// The staleness that a response reports, if the node's staleness is `now`. `None` if it is unknown.
    fn staleness_ms(self, now: Option<u64>) -> Option<u64> {
        now.map(|now| now.max(self.staleness_ms)).filter(|staleness| *staleness != UNHEARD)
    }
}

/// The result of looking up a path and a method.
enum Found<'a> {
    Route(&'a Route, Vec<(&'static str, String)>),
    /// The path exists, but only for other methods: its pattern and these methods.
    Methods(&'static str, String),
    Nothing,
}

/// The router as a warp filter for one connection.
pub fn filter(router: Arc<Router>, connection: Arc<Connection>) -> BoxedFilter<(Response,)> {
    warp::method()
        .and(warp::path::full())
        .and(warp::query::<Vec<(String, String)>>())
        .and(warp::header::headers_cloned())
        .and(warp::body::stream())
        .then(move |method, path: warp::path::FullPath, query, headers, body| {
            let router = Arc::clone(&router);
            let body = Arc::new(UnreadBody::new(body, router.room.empty(Holder::Anonymous)).into());
            let (path, headers) = (path.as_str().to_owned(), Arc::new(headers));
            let (before, connection) = (StateBefore::default(), Arc::clone(&connection));
            let inbound = Inbound { method, path, query, headers, body, before, connection, is_last: false };
            async move { router.answer(inbound).await }
        })
        .boxed()
}

impl Router {
    pub fn new(context: Context, tasks: Tasks) -> Self {
        let routes = crate::routes(&context.limits);
        let room = body_memory(&context.limits);
        let node = as_value(context.client.summary().node);
        Self { api: Api::new(context, tasks, &routes), routes, room, node, leader: Mutex::default() }
    }

    pub async fn answer(&self, mut inbound: Inbound) -> Response {
        let started = clock::instant();
        inbound.connection.arrival.confirm();
        let id = request_id(&inbound.headers);
        let (method, head) = (inbound.method.clone(), inbound.method == Method::HEAD);
        // The span has the level of an error, so that the request id is in the log at every log level.
        let span = tracing::error_span!("http", request_id = %id, %method, path = %inbound.path);
        telemetry::request::scope(&id, async {
            let (route, result) = self.dispatch(&mut inbound, &id).await;
            // If the session names an index that does not exist, the response does not repeat it.
            let seen = match &result {
                Err(problem) if problem.code == Code::IndexAhead => None,
                _ => session::of(&inbound.headers).ok().flatten(),
            };
            let refusal = result.as_ref().err().and_then(|problem| web_socket::refusal(&inbound.headers, problem));
            let mut response = result.unwrap_or_else(|problem| match inbound.path.starts_with("/v1/") {
                true => crate::jobs::openai::errors::response(problem, &id),
                false => problem.into_response(&id),
            });
            if let Some(refusal) = refusal {
                response.headers_mut().insert(web_socket::REFUSAL, refusal);
            }
            // Streams go on after this, and end with the access of their caller.
            if head || response.body().size_hint().exact().is_some() {
                inbound.connection.finish();
            }
            if inbound.is_last {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            inbound.body.lock().await.drain(&inbound.headers).await;
            if let Some(consistency::ReadAt(index)) = response.extensions().get() {
                inbound.before.applied = Some(*index);
            }
            self.stamp(response.headers_mut(), &id, seen, inbound.before);
            origins::allow(&self.api.context, &inbound.path, &inbound.headers, response.headers_mut());
            let (status, took) = (response.status().as_u16(), started.elapsed());
            telemetry::metrics::http_served(method.as_str(), route, status, took);
            tracing::debug!(route, status, took_us = took.as_micros(), "served");
            if head { without_body(response) } else { response }
        })
        .instrument(span)
        .await
    }

    async fn dispatch(&self, inbound: &mut Inbound, id: &str) -> (&'static str, Result<Response, Problem>) {
        match find(&self.routes, &inbound.method, &inbound.path) {
            Found::Route(route, path) => (route.path, self.run(route, path, inbound, id).await),
            Found::Methods(pattern, allow) if inbound.method == Method::OPTIONS => (pattern, Ok(options(&allow))),
            Found::Methods(pattern, allow) => {
                let detail = format!("{} does not support {}", inbound.path, inbound.method);
                let problem = Problem::new(Code::MethodNotAllowed, detail);
                (pattern, Err(Problem { allow: Some(allow), ..problem }))
            }
            Found::Nothing => {
                let shown: String = inbound.path.chars().take(200).collect();
                ("unknown", Err(Problem::new(Code::UnknownRoute, format!("{shown} is not a route of this node"))))
            }
        }
    }

    async fn run(
        &self,
        route: &Route,
        path: Vec<(&'static str, String)>,
        inbound: &mut Inbound,
        id: &str,
    ) -> Result<Response, Problem> {
        let writes = route.effect != Effect::Read;
        let caller = access::authorize(&self.api, &inbound.connection, &inbound.headers, route.need, writes).await?;
        if !matches!(route.need, Need::Open | Need::Right(Right::Metrics)) {
            let counted = inbound.connection.count_for(caller.holder(), &self.api.connections);
            inbound.is_last = counted.is_err();
            counted?;
        }
        if !route.is_served_below_floor() {
            self.api.client().reach_floor(self.api.limits().read_deadline).await?;
        }
        inbound.body.lock().await.memory = self.room.empty(caller.holder());
        if inbound.headers.contains_key(header::AUTHORIZATION) {
            Arc::make_mut(&mut inbound.headers).remove(header::AUTHORIZATION);
        }
        // Other sites can not know a token, and browsers do not add it by themselves.
        let is_named = || origins::is_named(&self.api.context, &inbound.path, &inbound.headers);
        if route.method != Method::GET && caller.token.is_none() && !is_named() {
            origins::same_origin(&inbound.headers)?;
        }
        let seen = session::of(&inbound.headers)?;
        let query = params::check(&route.params, std::mem::take(&mut inbound.query))?;
        let body = self.read_body(route, inbound).await?;
        let stream = route.streams_body.then(|| Arc::clone(&inbound.body));
        let (mut headers, is_head) = (Arc::clone(&inbound.headers), inbound.method == Method::HEAD);
        if is_head && headers.contains_key(header::RANGE) {
            // Only GET supports `Range` (RFC 9110, 14.2).
            Arc::make_mut(&mut headers).remove(header::RANGE);
        }
        let connection = Arc::clone(&inbound.connection);
        let mut request = Request {
            id: id.to_owned(),
            path,
            query,
            headers,
            body,
            stream,
            is_head,
            is_for_model: false,
            caller,
            connection,
        };
        if let Some(seen) = seen {
            session::follow(&self.api, seen, route.session).await?;
            request.caller.premises.arrived_after = request.caller.premises.arrived_after.max(seen.index);
        }
        if route.fresh {
            consistency::ensure(&self.api, &request).await?;
        }
        if route.effect == Effect::Write {
            catch_up::before_write(&self.api).await?;
        }
        self.handle_at_most_twice(route, request, inbound).await
    }

    /// Calls the handler once more if a miss or a refused submission was due to an old state.
    async fn handle_at_most_twice(
        &self,
        route: &Route,
        request: Request,
        inbound: &mut Inbound,
    ) -> Result<Response, Problem> {
        let is_get = route.effect == Effect::Read && route.method == Method::GET;
        let may_miss = is_get && route.problems.iter().any(is_unknown_id) && request.text("consistency").is_none();
        if !may_miss && route.effect != Effect::Submission {
            return self.handle(route, request, inbound).await;
        }
        let problem = match self.handle(route, request.clone(), inbound).await {
            Err(problem) => problem,
            answer => return answer,
        };
        let may_differ = if may_miss {
            is_unknown_id(&problem.code) && catch_up::after_miss(&self.api, inbound.before.applied.unwrap_or(0)).await
        } else {
            outdated::may_differ_now(&self.api, &request.caller, &problem).await
        };
        if may_differ { self.handle(route, request, inbound).await } else { Err(problem) }
    }

    /// Calls the handler, on a state that is as fresh as the request demands.
    async fn handle(&self, route: &Route, mut request: Request, inbound: &mut Inbound) -> Result<Response, Problem> {
        let client = self.api.client();
        client.read(|state| request.caller.renew(&inbound.connection, state, route.need))?;
        inbound.before.staleness_ms = client.summary().staleness_ms.unwrap_or(UNHEARD);
        inbound.before.applied = (route.method == Method::GET).then(|| client.read(State::applied));
        self.check_job(route, &request).await?;
        let warning = request.caller.token.as_ref().and_then(|token| token_expiry::for_user(token, client.log_now()));
        let asks_for_members = addresses::asks_for_members(&request);
        let caller = request.caller.clone();
        let deadline = if route.method == Method::GET { None } else { deadline::of(&request.headers)? };
        let answer = writes_until(deadline, (route.handler)(self.api.clone(), request));
        let mut response = caller.acts_in(answer).await?;
        if asks_for_members && let Some(members) = addresses::members(&self.api.context).await {
            response.headers_mut().insert(addresses::HEADER, members);
        }
        Ok(respond::with_warning(response, warning))
    }

    async fn read_body(&self, route: &Route, inbound: &Inbound) -> Result<bytes::Bytes, Problem> {
        let (mut body, limit) = (inbound.body.lock().await, self.api.limits().body_timeout);
        match &route.body {
            Some(spec) if !route.streams_body => body
                .read(spec, &inbound.headers, limit)
                .await
                .map_err(|problem| self.with_payload_limit(problem, route)),
            None if route.method != Method::GET => body.refuse(limit).await.map(|()| bytes::Bytes::new()),
            _ => Ok(bytes::Bytes::new()),
        }
    }

    /// Hides the jobs of other clients from a caller who may only see its own.
    async fn check_job(&self, route: &Route, request: &Request) -> Result<(), Problem> {
        let is_limited = matches!(request.caller.scope, Scope::Client(_));
        if !is_limited || !matches!(route.need, Need::SeeJobs | Need::ChangeJobs) || !route.path.contains("{id}") {
            return Ok(());
        }
        let id = request.job()?;
        let source = match route.need {
            // The log does not compare the job's client with the caller.
            Need::ChangeJobs => newest_source_of(&self.api, id).await?,
            _ if route.problems.contains(&Code::HistoryUnavailable) => {
                match read_any_job(&self.api, id, |_, job| job.source).await {
                    Err(problem) if problem.code == Code::UnknownJob => None,
                    found => Some(found?.0),
                }
            }
            _ => source_of(&self.api, id).await?,
        };
        // An unknown job gets the same answer: it could appear before the handler reads the state.
        if source.is_some_and(|source| request.caller.scope.finds(source)) {
            return Ok(());
        }
        Err(Problem::new(Code::UnknownJob, format!("job {id} is not known")))
    }

    /// Adds the limit of a payload to the error, because the body of a single job is only too large if its payload is.
    fn with_payload_limit(&self, problem: Problem, route: &Route) -> Problem {
        if problem.code != Code::BodyTooLarge || route.path != "/jobs" {
            return problem;
        }
        let most = self.api.limits().submission_limits.inline_bytes;
        let detail = format!("{}; a payload may have {most} bytes, before base64", problem.detail);
        Problem { detail, ..problem }.hint(Code::PayloadTooLarge.hint())
    }

    /// Adds the headers that every response has. The handler read the state at some time between `before` and now. The
    /// session must cover everything it read, so it is the current index. Index and staleness must not promise more
    /// than was read, so the lower index and the higher staleness are reported.
    fn stamp(&self, headers: &mut HeaderMap, id: &str, seen: Option<session::Token>, before: StateBefore) {
        let client = self.api.client();
        let here = client.read(session::Token::of);
        let mut summary = client.summary();
        summary.staleness_ms = before.staleness_ms(summary.staleness_ms);
        let session = (session::HEADER, session::next(here, seen).to_string());
        let index = before.applied.unwrap_or(here.index);
        for (name, value) in node_headers(&summary, index).into_iter().chain([session]) {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
        headers.insert("x-ciro-node", self.node.clone());
        headers.insert("x-ciro-leader", self.named(summary.leader));
        if let Ok(id) = HeaderValue::from_str(id) {
            headers.insert("x-request-id", id);
        }
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
}

impl Router {
    /// The leader's id as text; empty if there is none.
    fn named(&self, leader: Option<NodeId>) -> HeaderValue {
        let Some(leader) = leader else { return HeaderValue::from_static("") };
        let mut known = self.leader.lock();
        match known.as_ref().filter(|(node, _)| *node == leader) {
            Some((_, text)) => text.clone(),
            None => {
                let text = as_value(leader);
                *known = Some((leader, text.clone()));
                text
            }
        }
    }
}

fn is_unknown_id(code: &Code) -> bool {
    matches!(code, Code::UnknownJob | Code::UnknownWorker)
}

/// The result is cached where it is used often, because encoding in base 58 takes as long as a large part of the
/// remaining response.
fn as_value(node: NodeId) -> HeaderValue {
    HeaderValue::from_str(&node.to_string()).unwrap_or(HeaderValue::from_static(""))
}

/// The node's role, and how fresh the state was. Unknown values are empty.
fn node_headers(status: &NodeSummary, applied: u64) -> [(&'static str, String); 4] {
    [
        ("x-ciro-role", status.role.as_str().to_owned()),
        ("x-ciro-term", status.term.to_string()),
        ("x-ciro-applied-index", applied.to_string()),
        ("x-ciro-staleness-ms", status.staleness_ms.map(|staleness| staleness.to_string()).unwrap_or_default()),
    ]
}

/// The route of the best-matching path: more literal segments win, so `/jobs/batch` is not a job's id.
fn find<'a>(routes: &'a [Route], method: &Method, path: &str) -> Found<'a> {
    // The name of a model may have slashes.
    let path: Vec<&str> = path.splitn(if path.starts_with("/v1/models/") { 4 } else { usize::MAX }, '/').collect();
    let covering = || routes.iter().filter(|route| route.covers(&path));
    let best = covering().max_by_key(|route| route.literals());
    let Some((pattern, values)) = best.and_then(|route| Some((route.path, route.values(&path)?))) else {
        return Found::Nothing;
    };
    let wanted = if method == Method::HEAD { &Method::GET } else { method };
    match covering().find(|route| route.path == pattern && route.method == wanted) {
        Some(route) => Found::Route(route, values),
        None => Found::Methods(pattern, allow(routes, pattern)),
    }
}

fn allow(routes: &[Route], pattern: &str) -> String {
    let mut methods: Vec<_> =
        routes.iter().filter(|route| route.path == pattern).map(|route| route.method.as_str()).collect();
    if methods.contains(&"GET") {
        methods.push("HEAD");
    }
    methods.push("OPTIONS");
    methods.join(", ")
}

fn options(allow: &str) -> Response {
    let mut response = respond::empty();
    if let Ok(allow) = HeaderValue::from_str(allow) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}

/// The response to HEAD: that to GET with its length, without the body.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    response.map(|_| warp::reply::Response::default().into_body())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    fn found(method: &str, path: &str) -> String {
        let routes = crate::routes(&Limits::default());
        match find(&routes, &method.parse().unwrap(), path) {
            Found::Route(route, values) => format!("{} {} {values:?}", route.method, route.path),
            Found::Methods(pattern, allow) => format!("405 {pattern}: {allow}"),
            Found::Nothing => "404".to_owned(),
        }
    }

    #[test]
    fn paths_and_methods_find_their_route() {
        let cases = [
            ("GET", "/jobs", "GET /jobs []"),
            ("HEAD", "/jobs", "GET /jobs []"),
            ("POST", "/jobs/batch", "POST /jobs/batch []"),
            ("GET", "/jobs/batch", "405 /jobs/batch: POST, OPTIONS"),
            ("GET", "/jobs/x", "GET /jobs/{id} [(\"id\", \"x\")]"),
            ("GET", "/jobs/x/explain", "GET /jobs/{id}/explain [(\"id\", \"x\")]"),
            ("PATCH", "/jobs/x", "405 /jobs/{id}: DELETE, GET, HEAD, OPTIONS"),
            ("OPTIONS", "/", "405 /: GET, HEAD, OPTIONS"),
            ("GET", "/", "GET / []"),
            ("GET", "/jobs/", "404"),
            ("GET", "//jobs", "404"),
            ("GET", "/jobs/x/y", "404"),
            ("GET", "/nothing", "404"),
            ("OPTIONS", "*", "404"),
        ];
        for (method, path, expected) in cases {
            assert_eq!(found(method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn a_response_does_not_claim_to_be_fresher_than_its_state() {
        let told = |before, now| StateBefore { staleness_ms: before, applied: None }.staleness_ms(now);
        assert_eq!((told(7_000, Some(3)), told(3, Some(7_000))), (Some(7_000), Some(7_000)));
        assert_eq!(told(UNHEARD, Some(3)), None, "the leader was first heard after the state was read");
        assert_eq!((told(0, Some(3)), told(3, None)), (Some(3), None));
    }

    #[test]
    fn a_route_that_is_not_for_get_declares_that_it_writes() {
        let routes = crate::routes(&Limits::default());
        let reading = routes.iter().filter(|route| route.method != Method::GET && route.effect == Effect::Read);
        assert_eq!(
            Vec::from_iter(reading.map(|route| route.path)),
            ["/jobs/{id}/compare", "/callbacks/check", "/files/{sha256}/verify"]
        );
    }

    #[test]
    fn no_route_is_declared_twice() {
        let routes = crate::routes(&Limits::default());
        for (index, route) in routes.iter().enumerate() {
            let twins = routes[..index].iter().filter(|other| other.path == route.path && other.method == route.method);
            assert_eq!(twins.count(), 0, "{} {}", route.method, route.path);
        }
    }
}
