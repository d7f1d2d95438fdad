//! A server with OpenAI's API, such as llama.cpp, vLLM or Ollama: its models, and the requests that it may get.

use std::collections::BTreeMap;
use std::sync::Arc;

use ciro_domain::models::{MODELS_MAX, ModelRequest, is_name};
use parking_lot::Mutex;
use reqwest::{Response, Url};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Server;
use crate::executor::{Attempt, Failure};

/// Longest list of models that is read, in bytes.
const LIST_MAX: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Catalogue {
    /// The owner's choice. Empty: all that the server lists.
    allowed: Vec<String>,
    /// They stay while the server is down, so that clients are told "not ready" rather than "unknown".
    offered: Mutex<Vec<String>>,
}

#[derive(Deserialize)]
struct List {
    data: Option<Vec<Listed>>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
}

#[derive(Deserialize)]
struct Named {
    model: String,
}

impl Server {
    /// Takes the URL as the server's address, with or without `/v1`.
    #[must_use]
    pub fn with_models(self, allowed: &[String]) -> Self {
        let catalogue = Catalogue { allowed: allowed.to_vec(), offered: Mutex::new(allowed.to_vec()) };
        Self { ready_url: Some(self.url_at("/v1/models")), catalogue: Some(Arc::new(catalogue)), ..self }
    }

    /// `None` for a server with a fixed URL.
    pub fn models(&self) -> Option<Vec<String>> {
        Some(self.catalogue.as_ref()?.offered.lock().clone())
    }

    fn url_at(&self, path: &str) -> Url {
        let mut url = self.url.clone();
        url.set_path(&format!("{}{path}", self.url.path().trim_end_matches('/').trim_end_matches("/v1")));
        url
    }

    pub(super) fn url_for(&self, work: &Attempt) -> Result<Url, Failure> {
        match (self.models(), &work.extras.model) {
            (None, None) => Ok(self.url.clone()),
            (Some(offered), Some(ModelRequest { name, path })) if offered.contains(name) => {
                match names_only(&work.input, name) {
                    true => Ok(self.url_at(path.as_str())),
                    false => Err(Failure::permanent(
                        "input_refused",
                        "the payload must be JSON that names the job's model once",
                    )),
                }
            }
            _ => Err(Failure::retryable("input_forbidden", "the job names no model that this worker serves")),
        }
    }

    /// Reads the answer to a probe.
    pub(super) async fn note_models(&self, response: Response) -> Result<(), String> {
        let Some(catalogue) = &self.catalogue else { return Ok(()) };
        let body = super::read(response, LIST_MAX, &Default::default()).await.map_err(|failure| failure.detail)?;
        let list: List =
            body.and_then(|body| serde_json::from_slice(&body).ok()).ok_or("/v1/models is no list of models")?;
        let mut names: Vec<String> = list.data.into_iter().flatten().map(|model| model.id).collect();
        names.retain(|name| is_name(name) && (catalogue.allowed.is_empty() || catalogue.allowed.contains(name)));
        names.sort();
        names.truncate(MODELS_MAX);
        if names.is_empty() {
            return Err("/v1/models lists no model that this worker may offer".to_owned());
        }
        *catalogue.offered.lock() = names;
        Ok(())
    }
}

/// Some servers load any model that a request names, and read keys without regard to case.
fn names_only(body: &[u8], model: &str) -> bool {
    let keys = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body).unwrap_or_default();
    keys.keys().filter(|key| key.eq_ignore_ascii_case("model")).count() == 1
        && serde_json::from_slice::<Named>(body).is_ok_and(|named| named.model == model)
}
