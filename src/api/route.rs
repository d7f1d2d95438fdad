//! Routes as data: one declaration of what a route accepts and returns, for the router and the specification.

use std::sync::Arc;

use ciro_domain::access::Right;
use futures::future::BoxFuture;
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};
use warp::http::Method;
use warp::reply::Response;

use super::access::Need;
use super::problem::{Code, Problem};
use super::request::params::Param;
use super::request::{BodySpec, Request};
use super::{Api, consistency};

pub type Handler = Arc<dyn Fn(Api, Request) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync>;
pub type Components = Vec<(String, RefOr<Schema>)>;

/// One method of one path.
#[derive(Clone)]
pub struct Route {
    /// The right that the caller needs. An argument of every constructor, so that no route is without it.
    pub need: Need,
    pub method: Method,
    /// Such as `/jobs/{id}`: segments in braces are parameters.
    pub path: &'static str,
    /// The parsed `path`.
    segments: Vec<Segment>,
    pub summary: &'static str,
    pub params: Vec<Param>,
    pub headers: Vec<Header>,
    pub body: Option<BodySpec>,
    /// Whether the handler reads the body itself, from [`Request::stream`].
    pub streams_body: bool,
    /// Whether the route reads replicated state and accepts the parameters for its freshness.
    pub fresh: bool,
    /// Whether the route shows or changes replicated state, and therefore waits for the client's session.
    pub session: bool,
    pub effect: Effect,
    pub answers: Vec<Answer>,
    pub problems: Vec<Code>,
    pub components: Components,
    pub handler: Handler,
}

/// What a route does to the replicated state, and so how the router keeps it from deciding by an old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Read,
    /// The node catches up with the leader before it calls the handler.
    Write,
    /// The handler is called at once, and again if the state was old: see [`crate::jobs::outdated`].
    Submission,
}

#[derive(Clone, Copy)]
enum Segment {
    Literal(&'static str),
    /// The name of the parameter.
    Parameter(&'static str),
}

impl Segment {
    fn of(text: &'static str) -> Self {
        let name = text.strip_prefix('{').and_then(|name| name.strip_suffix('}'));
        name.map_or(Self::Literal(text), Self::Parameter)
    }
}

/// A request header that the route uses.
#[derive(Clone, Copy)]
pub struct Header {
    pub name: &'static str,
    pub pattern: &'static str,
    pub about: &'static str,
}

/// A successful response.
#[derive(Clone)]
pub struct Answer {
    pub status: u16,
    pub about: &'static str,
    /// Media types with their JSON Schemas.
    pub content: Vec<(&'static str, serde_json::Value)>,
    pub location: bool,
}

impl Route {
    pub fn new<F, R>(
        need: impl Into<Need>,
        method: Method,
        path: &'static str,
        summary: &'static str,
        handler: F,
    ) -> Self
    where
        F: Fn(Api, Request) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Response, Problem>> + Send + 'static,
    {
        let session = method != Method::GET;
        Self {
            need: need.into(),
            method,
            path,
            segments: path.split('/').map(Segment::of).collect(),
            summary,
            params: vec![],
            headers: vec![],
            body: None,
            streams_body: false,
            fresh: false,
            session,
            effect: Effect::Read,
            answers: vec![],
            problems: vec![],
            components: vec![],
            handler: Arc::new(move |api, request| Box::pin(handler(api, request))),
        }
    }

    pub fn get<F, R>(need: impl Into<Need>, path: &'static str, summary: &'static str, handler: F) -> Self
    where
        F: Fn(Api, Request) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Response, Problem>> + Send + 'static,
    {
        Self::new(need, Method::GET, path, summary, handler)
    }

    pub fn post<F, R>(need: impl Into<Need>, path: &'static str, summary: &'static str, handler: F) -> Self
    where
        F: Fn(Api, Request) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Response, Problem>> + Send + 'static,
    {
        Self::new(need, Method::POST, path, summary, handler)
    }

    pub fn delete<F, R>(need: impl Into<Need>, path: &'static str, summary: &'static str, handler: F) -> Self
    where
        F: Fn(Api, Request) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Response, Problem>> + Send + 'static,
    {
        Self::new(need, Method::DELETE, path, summary, handler)
    }

    /// Whether the route only tells how this node is, or raises the level. Every other one needs the floor.
    pub fn is_served_below_floor(&self) -> bool {
        let is_probe = self.method == Method::GET && matches!(self.need, Need::Open | Need::Right(Right::Metrics));
        is_probe || matches!(self.path, "/status" | "/cluster" | "/cluster/feature-level")
    }

    #[must_use]
    pub fn param(mut self, param: Param) -> Self {
        self.params.push(param);
        self
    }

    #[must_use]
    pub fn params(mut self, params: impl IntoIterator<Item = Param>) -> Self {
        self.params.extend(params);
        self
    }

    #[must_use]
    pub fn header(mut self, header: Header) -> Self {
        self.headers.push(header);
        self
    }

    /// Declares that the route reads replicated state. The router waits until the state is as fresh as the client
    /// requests.
    #[must_use]
    pub fn fresh(mut self) -> Self {
        self.fresh = true;
        self.session = true;
        self.params.extend(consistency::params());
        self.problems(&[Code::NoLeader, Code::TooStale, Code::LeaseReadsOff])
    }

    /// Declares that the route shows replicated state and respects the client's session, but has no parameters for
    /// freshness.
    #[must_use]
    pub fn follows_session(mut self) -> Self {
        self.session = true;
        self
    }

    /// Declares that the request goes through the log.
    #[must_use]
    pub fn write(mut self) -> Self {
        self.effect = Effect::Write;
        self.problems(&[Code::NoLeader, Code::OutcomeUnknown, Code::Overloaded, Code::InvalidCommand, Code::Conflict])
    }

    /// As [`Self::write`], for a route that only submits jobs, and decides by nothing but the caller's
    /// [terms](ciro_domain::access::Terms).
    #[must_use]
    pub fn submission(self) -> Self {
        Self { effect: Effect::Submission, ..self.write() }
    }

    /// Declares that the body is one JSON object.
    #[must_use]
    pub fn takes<T: ToSchema>(mut self, required: bool, limit: usize) -> Self {
        let schema = self.component::<T>();
        self.body = Some(BodySpec { required, limit, media: &["application/json"], schemas: vec![schema] });
        self
    }

    #[must_use]
    pub fn takes_raw(mut self, limit: usize, media: &'static [&'static str], schemas: Vec<serde_json::Value>) -> Self {
        self.body = Some(BodySpec { required: true, limit, media, schemas });
        self
    }

    /// Declares that the body is bytes of any length and media type.
    #[must_use]
    pub fn takes_stream(mut self) -> Self {
        let schemas = vec![serde_json::json!({"type": "string", "format": "binary"})];
        self.body = Some(BodySpec { required: false, limit: 1 << 40, media: &["application/octet-stream"], schemas });
        self.streams_body = true;
        self
    }

    #[must_use]
    pub fn answers<T: ToSchema>(mut self, status: u16, about: &'static str) -> Self {
        let schema = self.component::<T>();
        self.answers_raw(status, about, vec![("application/json", schema)])
    }

    #[must_use]
    pub fn answers_raw(
        mut self,
        status: u16,
        about: &'static str,
        content: Vec<(&'static str, serde_json::Value)>,
    ) -> Self {
        self.answers.push(Answer { status, about, content, location: false });
        self
    }

    /// Declares that the responses added so far have a `Location` header.
    #[must_use]
    pub fn located(mut self) -> Self {
        for answer in &mut self.answers {
            answer.location = true;
        }
        self
    }

    #[must_use]
    pub fn problems(mut self, codes: &[Code]) -> Self {
        self.problems.extend_from_slice(codes);
        self
    }

    /// Registers the schema of `T` and returns a reference to it.
    pub fn component<T: ToSchema>(&mut self) -> serde_json::Value {
        self.components.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.components);
        serde_json::json!({"$ref": format!("#/components/schemas/{}", T::name())})
    }

    /// Whether a path with these segments can belong to this route.
    pub fn covers(&self, path: &[&str]) -> bool {
        let fits = |(ours, theirs): (&Segment, &&str)| match ours {
            Segment::Literal(text) => text == theirs,
            Segment::Parameter(_) => !theirs.is_empty(),
        };
        self.segments.len() == path.len() && self.segments.iter().zip(path).all(fits)
    }

    /// The names and values of the path's parameters, for a path that this route covers. `None` if a value is not
    /// UTF-8.
    pub fn values(&self, path: &[&str]) -> Option<Vec<(&'static str, String)>> {
        let named = self.segments.iter().zip(path).filter_map(|(ours, theirs)| match ours {
            Segment::Literal(_) => None,
            Segment::Parameter(name) => Some((*name, theirs)),
        });
        named.map(|(name, text)| Some((name, decoded(text)?))).collect()
    }

    pub fn literals(&self) -> usize {
        self.segments.iter().filter(|segment| matches!(segment, Segment::Literal(_))).count()
    }
}

/// Decodes percent encoding. `None` if the result is not UTF-8.
fn decoded(segment: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(segment.len());
    let mut rest = segment.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        let escaped = (byte == b'%').then(|| tail.get(..2).and_then(|digits| hex::decode(digits).ok())).flatten();
        rest = if escaped.is_some() { &tail[2..] } else { tail };
        bytes.push(escaped.map_or(byte, |escaped| escaped[0]));
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_is_undone() {
        assert_eq!(decoded("a%2Db").as_deref(), Some("a-b"));
        assert_eq!(decoded("100%").as_deref(), Some("100%"));
        assert_eq!(decoded("%zz%4").as_deref(), Some("%zz%4"));
        assert_eq!(decoded("%ff"), None);
    }
}
