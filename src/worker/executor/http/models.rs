//! A server with OpenAI's API, such as llama.cpp, vLLM or Ollama: what it offers, and whether it works.
//!
//! A list of models shows little, because servers answer it without a key and with a dead engine. So a probe also asks
//! `/health`, and before the server becomes ready it gets one invalid request, which tests the key.

use std::sync::Arc;
use std::time::Duration;

use ciro_domain::jobs::models::ModelPath;
use parking_lot::Mutex;
use reqwest::{RequestBuilder, Response, StatusCode, Url};

use super::Server;
use super::catalogue::{Listed, ModelRules, Offer};
use super::ollama_library::Library;

/// Longest list of models that is read, in bytes.
const LIST_MAX: usize = 4 << 20;

/// The time for each question besides the list. A server that is too busy to answer it stays ready.
const QUESTION_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct ModelServer {
    pub rules: ModelRules,
    /// It stays while the server is down, so that clients are told "not ready" rather than "unknown".
    pub known: Mutex<Served>,
    /// `None` for any other server.
    pub ollama: Mutex<Option<Library>>,
}

impl ModelServer {
    pub fn with_ollama<T>(&self, look: impl FnOnce(&mut Library) -> T) -> Option<T> {
        self.ollama.lock().as_mut().map(look)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Served {
    pub offers: Vec<Offer>,
    pub has_responses: bool,
}

impl Server {
    /// Takes the URL as the server's address, with or without `/v1`.
    #[must_use]
    pub fn with_models(self, rules: ModelRules) -> Self {
        let known = Mutex::new(Served { offers: rules.first_offers(), has_responses: false });
        Self {
            ready_url: Some(self.url_at("/v1/models")),
            models: Some(Arc::new(ModelServer { rules, known, ollama: Mutex::default() })),
            ..self
        }
    }

    /// `None` for a server with a fixed URL.
    pub fn served(&self) -> Option<Served> {
        Some(self.models.as_ref()?.known.lock().clone())
    }

    /// What the server would offer, with the contexts that only a loaded model shows.
    ///
    /// # Errors
    ///
    /// The reason for which the server is not ready.
    pub async fn survey(&self) -> Result<Vec<Offer>, String> {
        self.probe().await?;
        while self.measure_context().await {}
        self.probe().await?;
        Ok(self.served().unwrap_or_default().offers)
    }

    pub(super) fn url_at(&self, path: &str) -> Url {
        let mut url = self.url.clone();
        url.set_path(&format!("{}{path}", self.url.path().trim_end_matches('/').trim_end_matches("/v1")));
        url
    }

    /// Continues a probe with the answer of `/v1/models`.
    pub(super) async fn examine(&self, list: Response) -> Result<(), String> {
        let Some(models) = &self.models else { return Ok(()) };
        let list = super::read(list, LIST_MAX, &Default::default()).await.map_err(|failure| failure.detail)?;
        let mut listed = list.and_then(|list| Listed::all(&list)).ok_or("/v1/models is no list of models")?;
        if listed.iter().any(|model| model.is_unloaded) && !self.loads_on_demand().await {
            listed.retain(|model| !model.is_unloaded);
        }
        self.consult_ollama(models, &mut listed).await?;
        let offers = models.rules.offers(&listed);
        if offers.is_empty() {
            let ids: Vec<&str> = listed.iter().map(|model| model.id.as_str()).collect();
            return Err(format!("/v1/models lists no model that this worker may offer: [{:.500}]", ids.join(", ")));
        }
        models.known.lock().offers = offers;
        if !models.rules.skips_health
            && self.status_of(self.get("/health")).await == Some(StatusCode::SERVICE_UNAVAILABLE)
        {
            return Err("/health answers 503".to_owned());
        }
        if self.is_probed_ready() { Ok(()) } else { self.try_request(models).await }
    }

    /// Sends an empty request, which costs the server nothing. The answer also shows whether it has `/v1/responses`.
    async fn try_request(&self, models: &ModelServer) -> Result<(), String> {
        let post = |path: ModelPath| self.status_of(self.client.post(self.url_at(path.as_str())).body("{}"));
        let responses = post(ModelPath::Responses).await;
        let is_missing = responses.is_some_and(|status| matches!(status.as_u16(), 404 | 405 | 501));
        let status = if is_missing { post(ModelPath::Chat).await } else { responses };
        if status == Some(StatusCode::UNAUTHORIZED) {
            return Err("the server refuses the key: check jobs.model.server.headers".to_owned());
        }
        models.known.lock().has_responses = responses.is_some() && !is_missing;
        Ok(())
    }

    /// Only llama.cpp lists models that it will not load.
    async fn loads_on_demand(&self) -> bool {
        let Some(response) = self.question(self.get("/props")).await else { return true };
        let body = super::read(response, LIST_MAX, &Default::default()).await.ok().flatten().unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default()["models_autoload"] != false
    }

    pub(super) fn get(&self, path: &str) -> RequestBuilder {
        self.client.get(self.url_at(path))
    }

    async fn status_of(&self, request: RequestBuilder) -> Option<StatusCode> {
        Some(self.question(request).await?.status())
    }

    async fn question(&self, request: RequestBuilder) -> Option<Response> {
        request.headers(self.headers.clone()).timeout(QUESTION_LIMIT).send().await.ok()
    }
}
