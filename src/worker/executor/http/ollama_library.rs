//! What the worker knows about Ollama's models, above all the context that each one gets.
//!
//! That is the model's own `num_ctx`, or else the server's default, but no more than the model was trained for. The
//! default shows only in a loaded model, so one measurement gives the contexts of all others.

use std::collections::BTreeMap;

use serde_json::Value;

use super::catalogue::{Listed, Offer};

#[derive(Debug, Default)]
pub(super) struct Library {
    models: BTreeMap<String, Model>,
    default_context: Option<u32>,
    /// The server loads a model again for a request with another `shift`. It needs none to refuse a long prompt.
    pub reloads_for_shift: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// Ollama passes its requests on, usually to its cloud and on the owner's account.
    pub is_remote: bool,
    pub reads_images: bool,
    /// The size of the template, system prompt and messages that the model adds to a request.
    pub own_bytes: u32,
    pub answer_limit: Option<u32>,
    /// The context after this worker's last request; 0 if Ollama did not say.
    pub measured: Option<u32>,
    own_context: Option<u32>,
    trained_context: Option<u32>,
    digest: String,
    size: u64,
    is_described: bool,
}

impl Library {
    /// Takes the answer of `/api/tags`. Returns the models that still need [`Self::describe`].
    pub fn update(&mut self, tags: &Value) -> Vec<String> {
        let mut earlier = std::mem::take(&mut self.models);
        for tag in tags["models"].as_array().into_iter().flatten() {
            let text = |key: &str| tag[key].as_str().unwrap_or_default().to_owned();
            let (name, digest, is_remote) = (text("name"), text("digest"), !text("remote_host").is_empty());
            let known = earlier.remove(&name).filter(|model| model.digest == digest);
            let size = tag["size"].as_u64().unwrap_or(0);
            self.models.insert(name, known.unwrap_or(Model { is_remote, digest, size, ..Model::default() }));
        }
        let new = self.models.iter().filter(|(_, model)| !model.is_described && !model.is_remote);
        new.map(|(name, _)| name.clone()).collect()
    }

    /// Takes the answer of `/api/show`.
    pub fn describe(&mut self, name: &str, shown: &Value) {
        let Some(model) = self.models.get_mut(name).filter(|_| shown["error"].is_null()) else { return };
        let parameter = |key: &str| {
            let mut lines = shown["parameters"].as_str()?.lines();
            // Go prints a million as 1e+06.
            let number: f64 = lines.find_map(|line| line.strip_prefix(key)?.trim().parse().ok())?;
            format!("{number:.0}").parse::<u32>().ok().filter(|number| *number > 0)
        };
        let info = &shown["model_info"];
        let trained = &info[format!("{}.context_length", info["general.architecture"].as_str().unwrap_or_default())];
        let own_bytes: usize = ["template", "system", "messages"].iter().map(|key| shown[key].to_string().len()).sum();
        model.reads_images = shown["capabilities"].as_array().is_some_and(|all| all.iter().any(|it| it == "vision"));
        model.own_bytes = own_bytes.try_into().unwrap_or(u32::MAX);
        model.answer_limit = parameter("num_predict ");
        model.own_context = parameter("num_ctx ");
        model.trained_context = trained.as_u64().and_then(|length| length.try_into().ok());
        model.is_described = true;
    }

    /// The requests of a model that is not described are always tried.
    pub fn model(&self, name: &str) -> Model {
        let known = self.models.get(name).filter(|model| model.is_described || model.is_remote);
        known.cloned().unwrap_or(Model { own_bytes: u32::MAX, ..Model::default() })
    }

    pub fn complete(&self, listed: &mut Listed) {
        // A model that is newer than the tags could be a remote one.
        listed.is_remote |= self.models.get(&listed.id).is_none_or(|model| model.is_remote);
        listed.context_length = self.context(&listed.id).unwrap_or(0);
    }

    fn context(&self, name: &str) -> Option<u32> {
        let model = self.models.get(name).filter(|model| model.is_described)?;
        let wanted = model.own_context.or(self.default_context);
        model.measured.or(wanted.map(|wanted| wanted.min(model.trained_context.unwrap_or(u32::MAX))))
    }

    /// The smallest of the offered models whose context is unknown.
    pub fn next_to_measure(&self, offers: &[Offer]) -> Option<String> {
        let offered = offers.iter().filter_map(|offer| self.models.get_key_value(&offer.server_name));
        let unknown = offered.filter(|(name, model)| model.is_described && self.context(name).is_none());
        unknown.min_by_key(|(_, model)| model.size).map(|(name, _)| name.clone())
    }

    pub fn note_context(&mut self, name: &str, context: u32) {
        let expected = self.context(name).filter(|expected| *expected > 0 && context > 0);
        let has_own = self.models.get(name).is_none_or(|model| model.own_context.is_some());
        if !has_own && expected.is_some_and(|expected| expected != context) {
            self.forget_contexts();
        }
        let Some(model) = self.models.get_mut(name) else { return };
        model.measured = Some(context);
        // Ollama gives a model that reads images more than a very short default.
        let shows_default = !has_own && !model.reads_images && model.trained_context.is_some_and(|most| context < most);
        if shows_default && context > 0 {
            self.default_context = Some(context);
        }
    }

    /// A server that starts again may have another default.
    pub fn forget_contexts(&mut self) {
        self.default_context = None;
        self.models.values_mut().for_each(|model| model.measured = None);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each name with its size, its training's context and its parameters.
    const MODELS: [(&str, u32, u32, &str); 4] = [
        ("embed", 1, 512, ""),
        ("small", 2, 32_768, ""),
        ("large", 3, 131_072, "num_keep 4"),
        ("own", 4, 2_000_000, "stop \"x\"\nnum_ctx     1.048576e+06"),
    ];

    fn library() -> Library {
        let mut library = Library::default();
        library.update(&json!({"models": MODELS.map(|(name, size, ..)| json!({"name": name, "size": size}))}));
        for (name, _, trained, parameters) in MODELS {
            let info = json!({"general.architecture": "llama", "llama.context_length": trained});
            library.describe(name, &json!({"parameters": parameters, "model_info": info}));
        }
        library
    }

    #[test]
    fn the_smallest_models_are_loaded_until_one_shows_the_default() {
        let offers = MODELS.map(|(name, ..)| Offer { server_name: name.to_owned(), ..Offer::default() });
        let mut library = library();
        for (name, context) in [("embed", 512), ("small", 4_096)] {
            assert_eq!(library.next_to_measure(&offers).unwrap(), name);
            library.note_context(name, context);
        }
        assert_eq!(library.next_to_measure(&offers), None);
        assert_eq!(MODELS.map(|(name, ..)| library.context(name).unwrap()), [512, 4_096, 4_096, 1_048_576]);

        library.note_context("large", 256);
        assert_eq!(MODELS.map(|(name, ..)| library.context(name).unwrap()), [256, 256, 256, 1_048_576]);
    }
}
