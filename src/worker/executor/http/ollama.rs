//! Keeps Ollama from cutting a prompt.
//!
//! Below `/v1`, Ollama drops the beginning of a prompt that exceeds its context, or of one whose answer fills it. Its own
//! API can refuse instead. So a request that may not fit is first tried there, with one token of output. That counts the
//! prompt's tokens, and the real request then finds them in the server's cache.
//!
//! Invariants
//!
//! * A request reaches `/v1` only if its prompt and the limit of its answer fit into the context that is in force.
//! * A request is refused only if Ollama has counted its tokens.

mod native;

use std::time::Duration;

use bytes::Bytes;
use ciro_base::model::refusal::ModelRequestRefusal;
use ciro_base::model::request::Demand;
use ciro_domain::jobs::models::{HTTP_STATUS, ModelPath};
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use self::native::Trial;
use super::catalogue::Listed;
use super::fields::Fields;
use super::models::ModelServer;
use super::ollama_library::Model;
use super::{Server, cause, read};
use crate::executor::{Attempt, Failure};

/// The first version whose API can refuse a long prompt.
const VERSION_MIN: [u32; 3] = [0, 12, 6];

/// The first version for which `shift` is an option of a model's process.
const VERSION_RELOADS: [u32; 3] = [0, 30, 0];

/// The time for loading a large model from a slow disk.
const LOAD_LIMIT: Duration = Duration::from_secs(600);

/// The answer to a trial of embeddings has their vectors.
const ANSWER_MAX: usize = ciro_base::model::answer::ANSWER_MAX;

/// A request, and the name of its model on the server.
pub(super) struct Question<'a> {
    pub work: &'a Attempt,
    pub model: &'a str,
    pub path: ModelPath,
    pub fields: &'a Fields,
    pub demand: &'a Demand,
    /// The limit of its answer, if it has one.
    pub limit: Option<u32>,
}

impl Server {
    /// If the server is Ollama, adds what only its own API says about the models.
    pub(super) async fn consult_ollama(&self, models: &ModelServer, listed: &mut [Listed]) -> Result<(), String> {
        // All names of Ollama have a tag. Other servers imitate its API, but not its first page.
        let has_tags = !listed.is_empty() && listed.iter().all(|model| model.id.contains(':'));
        if !has_tags || !self.is_ollama().await? {
            *models.ollama.lock() = None;
            return Ok(());
        }
        let version = self.json(self.get("/api/version")).await?["version"].as_str().unwrap_or_default().to_owned();
        check_version(&version)?;
        let tags = self.json(self.get("/api/tags")).await?;
        let new = models.ollama.lock().get_or_insert_default().update(&tags);
        models.with_ollama(|library| library.reloads_for_shift = numbers_of(&version)[..] >= VERSION_RELOADS[..]);
        for name in new {
            let shown = self.json(self.post("/api/show", &json!({"model": name}))).await?;
            models.with_ollama(|library| library.describe(&name, &shown));
        }
        models.with_ollama(|library| listed.iter_mut().for_each(|model| library.complete(model)));
        Ok(())
    }

    /// # Errors
    ///
    /// The server does not answer.
    pub async fn is_ollama(&self) -> Result<bool, String> {
        Ok(self.body(self.get("/")).await?.starts_with(b"Ollama is running"))
    }

    /// Loads one model, because Ollama names its default context nowhere else. False if all contexts are known.
    pub(super) async fn measure_context(&self) -> bool {
        let Some(models) = &self.models else { return false };
        let offers = models.known.lock().offers.clone();
        let Some(name) = models.with_ollama(|library| library.next_to_measure(&offers)).flatten() else { return false };
        self.load(&name, Value::Null).await;
        let context = self.context_after_use(&name).await;
        models.with_ollama(|library| library.note_context(&name, context));
        true
    }

    /// The most tokens that the answer may have. `None` for any other server, and for a model that runs elsewhere.
    pub(super) async fn room_in_ollama(&self, question: &Question<'_>) -> Result<Option<u32>, Failure> {
        let Some(models) = &self.models else { return Ok(None) };
        let name = question.model;
        let model = models.with_ollama(|library| library.model(name)).filter(|model| !model.is_remote);
        let Some(model) = model else { return Ok(None) };
        let own_limit = model.answer_limit.filter(|_| question.demand.max_tokens.is_none());
        let limit = question.limit.into_iter().chain(own_limit).min();
        let trial = Trial::of(question.path, name, question.fields);
        let most_tokens = trial.most_tokens(question.demand).saturating_add(model.own_bytes);
        let most_output = if question.path == ModelPath::Embeddings { Some(0) } else { limit };
        let fits = |context: u32| most_output.is_some_and(|output| most_tokens.saturating_add(output) <= context);
        // The server may have been restarted with a shorter context since it was measured.
        if model.measured.is_some_and(fits) && self.loaded_context(name).await == model.measured {
            return Ok(limit);
        }
        let tokens = self.count(question.work, &trial, &model).await?;
        let context = self.context_after_use(name).await;
        models.with_ollama(|library| library.note_context(name, context));
        match tokens {
            Some(_) if context == 0 || question.path == ModelPath::Embeddings => Ok(limit),
            Some(tokens) if tokens < context => Ok(Some(limit.unwrap_or(u32::MAX).min(context - tokens))),
            _ => Err(too_long(question.path, context)),
        }
    }

    /// The tokens of the prompt. `None` if it does not fit.
    async fn count(&self, work: &Attempt, trial: &Trial<'_>, model: &Model) -> Result<Option<u32>, Failure> {
        let whole = self.try_once(work, trial, false).await?;
        // For models that read images, Ollama decides about a cut by an estimate, so it may cut a prompt that fits.
        if whole.is_some() && model.reads_images && self.try_once(work, trial, true).await? != whole {
            return Ok(None);
        }
        Ok(whole)
    }

    async fn try_once(&self, work: &Attempt, trial: &Trial<'_>, may_cut: bool) -> Result<Option<u32>, Failure> {
        let reloads = self.models.as_ref().and_then(|models| models.with_ollama(|library| library.reloads_for_shift));
        let is_too_long =
            |failure: &Failure| ["context length", "context size"].iter().any(|it| failure.detail.contains(it));
        let response =
            match self.send(work, self.url_at(trial.path()), trial.body(may_cut, reloads != Some(true))).await {
                Err(failure) if failure.code == HTTP_STATUS && is_too_long(&failure) => return Ok(None),
                other => other?,
            };
        let answer = match read(response, ANSWER_MAX, &Default::default()).await {
            Ok(answer) => answer.unwrap_or_default(),
            Err(failure) => return Err(self.unless_restarting(failure, work.key.1).await),
        };
        let broken = || Failure::retryable("http_lost", "Ollama has not finished the trial of the prompt");
        native::prompt_tokens(&answer).map(Some).ok_or_else(broken)
    }

    /// The context of a model that this worker has just used; 0 if Ollama does not say.
    async fn context_after_use(&self, name: &str) -> u32 {
        if let Some(context) = self.loaded_context(name).await {
            return context;
        }
        // With OLLAMA_KEEP_ALIVE=0, the model is already gone.
        self.load(name, json!("10s")).await;
        self.loaded_context(name).await.unwrap_or(0)
    }

    async fn loaded_context(&self, name: &str) -> Option<u32> {
        let loaded = self.json(self.get("/api/ps")).await.ok()?;
        let model = loaded["models"].as_array()?.iter().find(|model| model["name"] == name)?;
        model["context_length"].as_u64()?.try_into().ok()
    }

    /// A request for no embeddings loads a model of any kind. If that fails, the model's context stays unknown.
    async fn load(&self, name: &str, keep_alive: Value) {
        let request = self.post("/api/embed", &json!({"model": name, "input": [], "keep_alive": keep_alive}));
        drop(self.body(request).await);
    }

    fn post(&self, path: &str, body: &Value) -> RequestBuilder {
        self.client.post(self.url_at(path)).body(body.to_string())
    }

    /// Null if the answer is no JSON.
    async fn json(&self, request: RequestBuilder) -> Result<Value, String> {
        Ok(serde_json::from_slice(&self.body(request).await?).unwrap_or_default())
    }

    async fn body(&self, request: RequestBuilder) -> Result<Bytes, String> {
        let request = request.headers(self.headers.clone()).timeout(LOAD_LIMIT);
        let response = request.send().await.map_err(|error| cause(&error))?;
        let body = read(response, ANSWER_MAX, &Default::default()).await.map_err(|failure| failure.detail)?;
        Ok(body.unwrap_or_default())
    }
}

fn numbers_of(version: &str) -> Vec<u32> {
    version.split(['.', '-']).map_while(|number| number.parse().ok()).take(3).collect()
}

/// A build from source has the version 0.0.0.
fn check_version(version: &str) -> Result<(), String> {
    let numbers = numbers_of(version);
    if numbers.iter().any(|number| *number > 0) && numbers[..] < VERSION_MIN[..] {
        return Err(format!("Ollama {version:.20} cannot refuse a long prompt: update it to 0.12.6 or later"));
    }
    Ok(())
}

/// The error that OpenAI's API has for this.
fn too_long(path: ModelPath, context: u32) -> Failure {
    let param = match path {
        ModelPath::Chat => "messages",
        ModelPath::Completions => "prompt",
        ModelPath::Embeddings | ModelPath::Responses => "input",
    };
    let message = format!("the prompt is too long for this worker's context of {context} tokens");
    let error =
        json!({"message": message, "type": "invalid_request_error", "param": param, "code": "context_length_exceeded"});
    Failure::permanent(
        HTTP_STATUS,
        ModelRequestRefusal::new(400, json!({"error": error}).to_string().as_bytes()).detail(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_is_known_to_be_old_is_refused() {
        let passes = |version| check_version(version).is_ok();
        assert!(["0.12.6", "0.24.0-rc1", "1.0.0", "0.0.0", ""].into_iter().all(passes));
        assert!(!["0.12.5", "0.9.6"].into_iter().any(passes));
    }
}
