//! The models that a worker offers: those that its server lists, under all their names, as far as the owner allows.

use std::collections::{BTreeMap, BTreeSet};

use ciro_domain::jobs::models::{MODELS_MAX, is_name};
use serde_json::Value;

/// The key of the prices for all models without their own.
const ANY: &str = "*";

/// The owner's choices.
#[derive(Clone, Debug, Default)]
pub struct ModelRules {
    /// Empty: all that the server lists, except cloud models.
    pub allowed: Vec<String>,
    /// Each with the server's name of its model.
    pub public_names: BTreeMap<String, String>,
    /// The names that have prices for tokens.
    pub priced: BTreeSet<String>,
    pub allows_private_urls: bool,
    /// Fields of requests that pass although [the table](super::fields) lists them.
    pub allowed_fields: Vec<String>,
    pub skips_health: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    pub name: String,
    /// The name in the request to the server.
    pub server_name: String,
    /// In tokens; 0 if the server does not say.
    pub context_length: u32,
    /// Whether only that context can end an answer that may fill it, because the server would refuse its limit.
    pub context_ends_answers: bool,
    /// The usage of a request with several prompts or choices is that of one of them.
    pub counts_one_answer: bool,
    /// One of [`ModelRules::priced`].
    pub priced_as: Option<String>,
}

/// An item of `/v1/models`.
#[derive(Debug, Default)]
pub(super) struct Listed {
    pub id: String,
    aliases: Vec<String>,
    pub context_length: u32,
    context_ends_answers: bool,
    counts_one_answer: bool,
    pub is_unloaded: bool,
    /// The model runs elsewhere, on the owner's account.
    pub is_remote: bool,
}

impl Listed {
    /// `None` if the text is no list of models.
    pub fn all(list: &[u8]) -> Option<Vec<Self>> {
        let list = serde_json::from_slice::<Value>(list).ok().filter(Value::is_object)?;
        list["data"].as_array().into_iter().flatten().map(Self::of).collect()
    }

    fn of(item: &Value) -> Option<Self> {
        let aliases = item["aliases"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let lengths = [&item["max_model_len"], &item["meta"]["n_ctx"], &item["context_length"]];
        let length = |value: &Value| u32::try_from(value.as_u64()?).ok();
        let (id, own_length) = (item["id"].as_str()?, lengths.into_iter().find_map(length));
        let is_llama_cpp = item["owned_by"] == "llamacpp";
        Some(Self {
            id: id.to_owned(),
            aliases: aliases.map(str::to_owned).collect(),
            // LiteLLM lists what its configuration says about the server behind it.
            context_length: own_length.or(length(&item["max_input_tokens"])).unwrap_or(0),
            context_ends_answers: own_length.is_some_and(|length| length > 0) && !is_llama_cpp,
            counts_one_answer: is_llama_cpp,
            is_unloaded: item["status"]["value"] == "unloaded",
            // Ollama sends any such name to its cloud. Its own API shows the other remote models.
            is_remote: id.ends_with("-cloud") || id.ends_with(":cloud"),
        })
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        [self.id.as_str()]
            .into_iter()
            .chain(self.aliases.iter().map(String::as_str))
            .chain(self.id.strip_suffix(":latest"))
    }
}

impl ModelRules {
    /// The offers before the server has listed its models.
    pub(super) fn first_offers(&self) -> Vec<Offer> {
        let named = self.allowed.iter().chain(self.public_names.values());
        self.offers(&named.map(|id| Listed { id: id.clone(), ..Listed::default() }).collect::<Vec<_>>())
    }

    /// Sorted by name. If there are too many, further names of a model are left out first.
    pub(super) fn offers(&self, listed: &[Listed]) -> Vec<Offer> {
        let model_named = |name: &str| listed.iter().find(|model| model.names().any(|known| known == name));
        let public = self.public_names.iter().filter_map(|(name, own)| Some((name.as_str(), model_named(own)?)));
        let mut own: Vec<_> = listed.iter().flat_map(|model| model.names().map(move |name| (name, model))).collect();
        own.retain(|(name, model)| self.allows(name, model));
        own.sort_by_key(|(name, model)| (*name != model.id, *name));
        let mut offers = BTreeMap::new();
        for offer in public.chain(own).filter_map(|(name, model)| self.offer(name, model)) {
            if offers.len() < MODELS_MAX {
                offers.entry(offer.name.clone()).or_insert(offer);
            }
        }
        offers.into_values().collect()
    }

    fn allows(&self, name: &str, model: &Listed) -> bool {
        if self.allowed.is_empty() { !model.is_remote } else { self.allowed.iter().any(|allowed| allowed == name) }
    }

    /// `None` if the name is invalid, or if the model lacks the prices that others have.
    fn offer(&self, name: &str, model: &Listed) -> Option<Offer> {
        let public = self.public_names.iter().filter(|(_, own)| model.names().any(|known| known == *own));
        let mut keys =
            [name].into_iter().chain(model.names()).chain(public.map(|(name, _)| name.as_str())).chain([ANY]);
        let priced_as = keys.find(|key| self.priced.contains(*key)).map(str::to_owned);
        let server_name = if model.aliases.iter().any(|alias| alias == name) { name } else { &model.id }.to_owned();
        let Listed { context_length, context_ends_answers, counts_one_answer, .. } = *model;
        let is_offered = is_name(name) && (self.priced.is_empty() || priced_as.is_some());
        let name = name.to_owned();
        is_offered.then_some(Offer {
            name,
            server_name,
            context_length,
            context_ends_answers,
            counts_one_answer,
            priced_as,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = r#"{"data": [
        {"id": "llama:latest"}, {"id": "big:120b-cloud"},
        {"id": "file.gguf", "aliases": ["smol"], "meta": {"n_ctx": 2048}}
    ]}"#;

    fn offers(rules: &ModelRules) -> Vec<Offer> {
        rules.offers(&Listed::all(LIST.as_bytes()).unwrap())
    }

    fn names(rules: &ModelRules) -> Vec<String> {
        offers(rules).into_iter().map(|offer| offer.name).collect()
    }

    #[test]
    fn a_model_is_offered_under_all_its_names_and_one_in_the_cloud_only_on_request() {
        assert_eq!(names(&ModelRules::default()), ["file.gguf", "llama", "llama:latest", "smol"]);
        let allowed = ["llama", "big:120b-cloud"].map(str::to_owned).into();
        assert_eq!(names(&ModelRules { allowed, ..ModelRules::default() }), ["big:120b-cloud", "llama"]);
    }

    #[test]
    fn a_price_holds_for_all_names_of_its_model_and_no_other_model_is_free() {
        let public_names = [("Acme/Smol".to_owned(), "smol".to_owned())].into();
        let mut rules = ModelRules { public_names, priced: ["Acme/Smol".to_owned()].into(), ..ModelRules::default() };
        assert_eq!(names(&rules), ["Acme/Smol", "file.gguf", "smol"]);
        let public = &offers(&rules)[0];
        assert_eq!((public.server_name.as_str(), public.context_length), ("file.gguf", 2_048));

        rules.priced.insert(ANY.to_owned());
        let keys: Vec<_> = offers(&rules).into_iter().filter_map(|offer| offer.priced_as).collect();
        assert_eq!(keys, ["Acme/Smol", "Acme/Smol", ANY, ANY, "Acme/Smol"]);
    }
}
