//! The fields of a request with which a client could get more than the owner offers.
//!
//! [`TABLE`] comes from the sources of llama.cpp, Ollama, vLLM, SGLang and LiteLLM. All other fields pass, such as those
//! for sampling. A field is removed if the offered model answers the same without it. Otherwise the request is refused.

use std::collections::BTreeMap;

use ciro_base::model::request::Demand;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};

/// The members of a request. The values keep their bytes, because the order of keys in a schema matters to a model.
pub(super) type Fields = BTreeMap<String, Box<RawValue>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Remove,
    Refuse,
}

struct Row {
    reason: &'static str,
    action: Action,
    /// The row holds only for requests that are paid by their tokens.
    is_about_bills: bool,
    /// With spaces between them. `*` at either end matches any text, and `tools.X` is a tool of the type X.
    names: &'static str,
}

const TABLE: [Row; 11] = [
    Row {
        reason: "chooses another model or server",
        action: Action::Remove,
        is_about_bills: false,
        names: "*fallback* model_* models *_model *_model_name *router* route routing_strategy provider* *_provider \
                deployment* user_config api_* *_url *_host *endpoint* *region* data_residency tags tag_regex \
                enable_tag_filtering attempted_targets fastest_response order weight use_chat_completions_api \
                use_client use_in_pass_through use_ssl use_xai_oauth ssl_verify rust *_transfer_params bootstrap_* \
                kubernetes_* responses_api_version",
    },
    Row {
        reason: "chooses a key, an account or a file of the owner",
        action: Action::Remove,
        is_about_bills: false,
        names: "*_api_key* *secret* *credential* *_auth_* *_file *_path *_id id *header* organization project client \
                anthropic* aws_* azure* bedrock_* gcs_* openai_* s3_* vertex_* watsonx_* github_* oauth_* \
                token_exchange_*",
    },
    Row {
        reason: "carries other fields past this check",
        action: Action::Remove,
        is_about_bills: false,
        names: "extra_body extra_query allowed_openai_params additional_drop_params options generation_config \
                generationconfig metadata *litellm* _* self proxy_server_request",
    },
    Row {
        reason: "changes the proxy's records, rules or prompts",
        action: Action::Remove,
        is_about_bills: false,
        names: "*cost* *pricing* *uplift* *budget_duration max_budget rpm tpm itpm otpm guardrails *callback* no-log \
                log_client_* logger_fn turn_off_message_logging verbose arize_* dd_* langfuse_* langsmith_* newrelic_* \
                posthog_* signoz_* cache caching* cache_key preset_cache_key enable_prompt_caching ttl mock_* \
                prompt_environment prompt_label prompt_variables prompt_version custom_prompt_dict roles bos_token \
                eos_token final_prompt_value *_continue_message ensure_alternating_roles supports_system_message \
                disable_add_transform_* enable_json_schema_validation merge_reasoning_content_in_choices \
                output_vector_size acompletion aembedding aimg_generation allm_* async_call *text_completion \
                complete_response stream_chunk_size stream_response shared_session fake_stream *_cache_overrides \
                daily_reset_time rpd tpd tpm_* initial_prompt_value *mcp_handler* mixpanel_* parent_otel_span",
    },
    Row {
        reason: "raises a limit of the server, or repeats the request at the owner's cost",
        action: Action::Remove,
        is_about_bills: false,
        names: "*retries retry_* *timeout* cooldown_time max_parallel_requests max_file_size_mb max_agentic_loops \
                *keepalive* keep_alive num_ctx num_gpu num_thread priority service_tier prediction",
    },
    Row {
        reason: "uses what the server keeps for other clients",
        action: Action::Remove,
        is_about_bills: false,
        names: "id_slot session_params rid",
    },
    Row {
        reason: "searches the web at the owner's cost",
        action: Action::Remove,
        is_about_bills: false,
        names: "web_search_options search_tool_name plugins tools.web_search*",
    },
    Row {
        reason: "uses the owner's adapters, documents or tools",
        action: Action::Refuse,
        is_about_bills: false,
        names: "lora lora_path vector_store_ids tools.file_search tools.mcp tools.code_interpreter \
                tools.image_generation",
    },
    Row {
        reason: "runs a client's code in the server",
        action: Action::Refuse,
        is_about_bills: false,
        names: "chat_template custom_logit_processor logits_processors vllm_xargs",
    },
    Row {
        reason: "hides tokens from the bill, or sets another limit than the one that is paid",
        action: Action::Remove,
        is_about_bills: true,
        names: "include_reasoning response_fields max_new_tokens max_tokens_to_sample num_predict",
    },
    Row {
        reason: "uses tokens that the bill does not count",
        action: Action::Refuse,
        is_about_bills: true,
        names: "audio mm_processor_kwargs media_io_kwargs images_config video_config max_dynamic_patch video_url \
                audio_url file_url",
    },
];

#[derive(Deserialize)]
struct Tool {
    #[serde(default, rename = "type")]
    kind: String,
}

/// For llama.cpp, a list of prompts may mix texts, lists and objects.
fn has_several_prompts(fields: &Fields) -> bool {
    let items = fields.get("prompt").and_then(|prompt| serde_json::from_str::<Vec<&RawValue>>(prompt.get()).ok());
    items.is_some_and(|items| items.iter().filter(|item| item.get().starts_with(['"', '[', '{'])).count() > 1)
}

/// What decides about the fields of one request.
pub(super) struct Screen<'a> {
    /// The owner's exceptions.
    pub allowed: &'a [String],
    pub is_paid_by_tokens: bool,
}

impl Screen<'_> {
    /// Removes fields. Returns whether it has changed the request.
    ///
    /// # Errors
    ///
    /// The reason for which the request is refused.
    pub fn apply(&self, fields: &mut Fields) -> Result<bool, String> {
        let mut unwanted = Vec::new();
        for (name, value) in &*fields {
            // Go's parser takes some other letters for k and s, so such a name could stand for any field.
            if !name.is_ascii() || !self.keeps(name, value)? {
                unwanted.push(name.clone());
            }
        }
        fields.retain(|name, _| !unwanted.contains(name));
        Ok(self.apply_to_tools(fields)? || !unwanted.is_empty())
    }

    /// # Errors
    ///
    /// The reason for which a request with these fields inside others is refused.
    pub fn check_nested(&self, demand: &Demand) -> Result<(), String> {
        demand.nested_fields.iter().try_for_each(|name| self.keeps(name, RawValue::TRUE).map(drop))
    }

    /// # Errors
    ///
    /// The request has several answers, of which the server's usage would count only one.
    pub fn check_answers(&self, fields: &Fields, demand: &Demand, counts_one_answer: bool) -> Result<(), String> {
        let is_allowed = self.allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case("n"));
        let has_several = || demand.answers() > 1 || has_several_prompts(fields);
        if self.is_paid_by_tokens && counts_one_answer && !is_allowed && has_several() {
            return Err(
                "this worker's server counts the tokens of only one answer: send one prompt with n=1".to_owned()
            );
        }
        Ok(())
    }

    fn apply_to_tools(&self, fields: &mut Fields) -> Result<bool, String> {
        let tools = fields.get("tools").and_then(|tools| serde_json::from_str::<Vec<&RawValue>>(tools.get()).ok());
        let (tools, mut kept) = (tools.unwrap_or_default(), Vec::new());
        for tool in &tools {
            // A tool with two types is left out, because the server might read the other one.
            let Ok(Tool { kind }) = serde_json::from_str(tool.get()) else { continue };
            if self.keeps(&format!("tools.{kind}"), tool)? {
                kept.push(tool);
            }
        }
        if kept.len() == tools.len() {
            return Ok(false);
        }
        let kept = to_raw_value(&kept).ok().filter(|_| !kept.is_empty());
        fields.remove("tools");
        fields.extend(kept.map(|kept| ("tools".to_owned(), kept)));
        Ok(true)
    }

    fn keeps(&self, name: &str, value: &RawValue) -> Result<bool, String> {
        let name = name.to_ascii_lowercase();
        if self.allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(&name)) {
            return Ok(true);
        }
        let rows = TABLE.iter().filter(|row| self.is_paid_by_tokens || !row.is_about_bills);
        let mut rows = rows.filter(|row| row.names.split(' ').any(|pattern| matches(pattern, &name))).peekable();
        let is_listed = rows.peek().is_some();
        let is_empty = ["null", "[]", "{}", "\"\""].contains(&value.get());
        match rows.find(|row| row.action == Action::Refuse && !is_empty) {
            Some(row) => Err(format!("this worker does not allow {name}, which {}", row.reason)),
            None => Ok(!is_listed),
        }
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    let core = pattern.trim_matches('*');
    match (pattern.starts_with('*'), pattern.ends_with('*')) {
        _ if core.starts_with("tools.") != name.starts_with("tools.") => false,
        (true, true) => name.contains(core),
        (true, false) => name.ends_with(core),
        (false, true) => name.starts_with(core),
        (false, false) => name == core,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAID: Screen<'static> = Screen { allowed: &[], is_paid_by_tokens: true };

    fn sent(screen: &Screen<'_>, body: &str) -> Result<String, String> {
        let mut fields: Fields = serde_json::from_str(body).unwrap();
        screen.apply(&mut fields)?;
        screen.check_nested(&Demand::of(body.as_bytes()).unwrap())?;
        Ok(serde_json::to_string(&fields).unwrap())
    }

    #[test]
    fn the_fields_of_openai_and_those_for_sampling_pass() {
        let names = "model messages prompt input instructions suffix stream stream_options max_tokens n best_of stop \
            max_completion_tokens max_output_tokens n_predict temperature top_p top_k min_p typical_p seed user \
            frequency_penalty presence_penalty repetition_penalty repeat_penalty repeat_last_n logit_bias logprobs \
            top_logprobs response_format tools tool_choice parallel_tool_calls functions function_call reasoning \
            reasoning_effort reasoning_format thinking thinking_token_budget reasoning_budget_tokens verbosity text \
            include store truncation encoding_format dimensions echo grammar json_schema regex ebnf structured_outputs \
            guided_json mirostat mirostat_tau dry_multiplier dry_sequence_breakers xtc_probability dynatemp_range \
            samplers ignore_eos min_tokens stop_token_ids allowed_token_ids bad_words skip_special_tokens cache_prompt \
            cache_salt prompt_cache_key chat_template_kwargs add_generation_prompt continue_final_message documents \
            use_beam_search length_penalty truncate_prompt_tokens n_keep n_probs separate_reasoning safety_identifier";
        let mut fields: Fields = names.split(' ').map(|name| (name.to_owned(), to_raw_value(&1).unwrap())).collect();
        assert_eq!(PAID.apply(&mut fields), Ok(false), "only these are left: {:?}", fields.keys());
    }

    #[test]
    fn a_field_is_removed_however_it_is_written() {
        let body = r#"{"Fallbacks":["dear"],"extra\u005fbody":{},"max_tokenſ":99,"lora":[],"z":{"b":1, "a":2}}"#;
        assert_eq!(sent(&PAID, body).unwrap(), r#"{"z":{"b":1, "a":2}}"#);
    }

    #[test]
    fn a_request_is_refused_if_its_answer_would_change_unless_the_owner_allows_the_field() {
        let body = r#"{"lora_path":"private"}"#;
        assert!(sent(&PAID, body).unwrap_err().contains("lora_path, which uses the owner's adapters"));
        assert_eq!(sent(&Screen { allowed: &["lora_path".to_owned()], ..PAID }, body).unwrap(), body);
    }

    #[test]
    fn reasoning_is_hidden_only_if_it_is_not_paid_by_its_tokens() {
        let body = r#"{"include_reasoning":false}"#;
        assert_eq!(sent(&PAID, body).unwrap(), "{}");
        assert_eq!(sent(&Screen { is_paid_by_tokens: false, ..PAID }, body).unwrap(), body);
    }

    fn with_part(part: &str) -> String {
        format!(r#"{{"messages":[{{"content":[{part}]}}]}}"#)
    }

    #[test]
    fn a_part_whose_tokens_have_no_bound_is_refused_if_tokens_are_paid() {
        for (part, name) in [
            (r#"{"video_url":{"url":"https://a.example/v"}}"#, "video_url"),
            (r#"{"Video":["https://a.example/v"]}"#, "video_url"),
            (r#"{"input_video":{"data":"https://a.example/v"}}"#, "video_url"),
            (r#"{"audio_url":"https://a.example/a"}"#, "audio_url"),
            (r#"{"input_audio":{"data":"https://a.example/a"}}"#, "audio_url"),
            (r#"{"image_url":{"url":"data:,","max_dynamic_patch":128}}"#, "max_dynamic_patch"),
        ] {
            let body = with_part(part);
            assert!(sent(&PAID, &body).unwrap_err().contains(name), "{part}");
            assert_eq!(sent(&Screen { is_paid_by_tokens: false, ..PAID }, &body).unwrap(), body);
            assert_eq!(sent(&Screen { allowed: &[name.to_owned()], ..PAID }, &body).unwrap(), body);
        }
    }

    #[test]
    fn a_template_is_refused_among_the_arguments_of_the_template() {
        let body = r#"{"chat_template_kwargs":{"chat\u005ftemplate":"{{ 1 }}"}}"#;
        assert!(sent(&Screen { is_paid_by_tokens: false, ..PAID }, body).unwrap_err().contains("chat_template, which"));
    }

    #[test]
    fn images_inline_media_tool_calls_and_schemas_pass_with_any_names_in_them() {
        let own = r#"{"video_url":"https://a.example/v","max_dynamic_patch":1,"chat_template":"a"}"#;
        for body in [
            with_part(r#"{"image_url":{"url":"https://a.example/video.png","detail":"high"}}"#),
            with_part(r#"{"video_url":{"url":"data:video/mp4;base64,AA"}},{"input_audio":{"data":"UklGRgAA"}}"#),
            format!(r#"{{"messages":[{{"tool_calls":[{{"function":{{"arguments":{own}}}}}]}}]}}"#),
            format!(r#"{{"tools":[{{"type":"function","function":{{"parameters":{own}}}}}]}}"#),
            format!(r#"{{"response_format":{{"json_schema":{own}}}}}"#),
            r#"{"chat_template_kwargs":{"enable_thinking":false,"chat_template":null}}"#.to_owned(),
        ] {
            assert_eq!(sent(&PAID, &body).unwrap(), body);
        }
    }

    #[test]
    fn only_tools_that_the_client_runs_pass() {
        let with = |tool: &str| sent(&PAID, &format!(r#"{{"tools":[{{"type":"function"}},{tool}]}}"#));
        for tool in [r#"{"type":"web_search_preview"}"#, r#"{"type":"function","type":"mcp"}"#] {
            assert_eq!(with(tool).unwrap(), r#"{"tools":[{"type":"function"}]}"#);
        }
        assert!(with(r#"{"type":"file_search"}"#).is_err());
        assert_eq!(sent(&PAID, r#"{"tools":[{"type":"web_search"}]}"#).unwrap(), "{}");
    }
}
