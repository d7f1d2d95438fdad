//! One request to a bucket, and the meaning of its answer.
//!
//! XML is searched by the names of its elements, because servers differ in their namespaces and root elements.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ciro_base::{clock, egress};
use reqwest::header::HeaderMap;
use reqwest::{RequestBuilder, StatusCode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::timeout;

/// A larger answer is from a server that ignores ranges.
const BODY_MAX: usize = 16 << 20;

/// A larger difference of the clocks is named in an error.
const SKEW_MAX_SECS: u64 = 300;

pub(super) struct Answer {
    pub status: StatusCode,
    headers: HeaderMap,
    pub body: Bytes,
}

pub(super) struct RequestRefusal {
    pub why: String,
    /// The server is overloaded, and wants at least this pause.
    pub busy_for: Option<Duration>,
}

/// Waits `first` for the headers, and `silence` for each further piece. A missing object or upload is an answer.
pub(super) async fn exchange(
    request: RequestBuilder,
    first: Duration,
    silence: Duration,
) -> Result<Answer, RequestRefusal> {
    let broken = |why: String| RequestRefusal { why, busy_for: None };
    let failed = |error: reqwest::Error| broken(egress::innermost(&error.without_url()));
    let silent = |_| broken("it does not answer".to_owned());
    let mut response = timeout(first, request.send()).await.map_err(silent)?.map_err(failed)?;
    let mut body = BytesMut::new();
    while let Some(piece) = timeout(silence, response.chunk()).await.map_err(silent)?.map_err(failed)? {
        body.extend_from_slice(&piece);
        if body.len() > BODY_MAX {
            return Err(broken("its answer is too large".to_owned()));
        }
    }
    Answer { status: response.status(), headers: response.headers().clone(), body: body.freeze() }.judge()
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The texts of all elements with this name.
    pub fn elements(&self, name: &str) -> Vec<String> {
        let entities =
            [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&amp;", "&")];
        let unescape = |text: &str| entities.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to));
        let xml = String::from_utf8_lossy(&self.body);
        xml.split(&format!("<{name}>")).skip(1).filter_map(|rest| Some(unescape(rest.split_once('<')?.0))).collect()
    }

    fn judge(self) -> Result<Self, RequestRefusal> {
        // The end of an upload in parts reports its failure with status 200.
        let has_error = self.status != StatusCode::PARTIAL_CONTENT && self.body.windows(6).any(|it| it == b"<Error");
        let code = has_error.then(|| self.elements("Code").pop()).flatten().unwrap_or_default();
        let is_busy = matches!(self.status.as_u16(), 200 | 408 | 429 | 500 | 502..=504) || code == "RequestTimeout";
        match code.as_str() {
            "" if self.status.is_success() => Ok(self),
            "NoSuchKey" | "InvalidRange" | "NoSuchUpload" if !self.status.is_success() => Ok(self),
            _ => {
                let secs = self.header("retry-after").and_then(|secs| secs.parse::<u32>().ok()).unwrap_or(0);
                Err(RequestRefusal {
                    why: self.describe(&code),
                    busy_for: is_busy.then(|| Duration::from_secs(secs.into())),
                })
            }
        }
    }

    fn describe(&self, code: &str) -> String {
        let message = self.elements("Message").pop().map(|message| format!(": {message:.300}"));
        let region = self.header("x-amz-bucket-region").map(|region| format!("; its region is {region:.64}"));
        let date = self.header("date").and_then(|date| OffsetDateTime::parse(date, &Rfc2822).ok());
        let skew = date.map(|date| date.unix_timestamp().unsigned_abs().abs_diff(clock::now().0 / 1_000));
        let skew =
            skew.filter(|secs| *secs > SKEW_MAX_SECS).map(|secs| format!("; this node's clock differs by {secs} s"));
        let causes: String = [message, region, skew].into_iter().flatten().collect();
        format!("it answers {} {code:.64}{causes}", self.status).replace(char::is_control, " ")
    }
}
