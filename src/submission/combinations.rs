//! The rules between the options of a submission: which exclude each other, and which need another.
//!
//! [`RULES`] is checked before the values of the fields, and the first rule that a submission breaks is its error. The
//! table in `docs/reference/jobs.md` is generated from it.
//!
//! Deliberately absent: rules that compare two values, such as `price_escalation.start` with `max_price`, and rules
//! that depend on the node's configuration, such as those of [`crate::settlement`].

use ciro_domain::jobs::container::full_image_name;
use ciro_domain::jobs::models;
use ciro_domain::trust::check::CLAIMED;

use super::model::MODEL_RULE;
use super::{CheckDto, FieldError, Submission, invalid};

/// In the order of their precedence. Each message begins with the field that the error names.
pub const RULES: &[Rule] = &[
    RESUME_FROM.needs(SAVE_EVERY, "resume_from needs save_every_secs"),
    SAVE_GRACE.needs(SAVE_EVERY, "save_grace_secs needs save_every_secs"),
    NOT_RESUMABLE.needs(SAVE_EVERY, "resumable cannot be false without save_every_secs"),
    RUN.needs(SAVE_EVERY, "run needs save_every_secs"),
    CONFIRMS_FETCH.needs(RUN, "confirms_fetch needs run"),
    SWEEP.needs(RUN, "sweep needs run"),
    STARTS_FROM.needs(RUN, "starts_from needs run"),
    STARTS_FROM.excludes(RESUME_FROM, "starts_from cannot be combined with resume_from"),
    STARTS_FROM.excludes(FAILED_PARENTS, "starts_from cannot be combined with allow_failed_parents"),
    IDLE_TIMEOUT.needs(RUN, "idle_timeout_secs needs run"),
    IDLE_TIMEOUT.needs(GPUS, "idle_timeout_secs needs resources.gpus"),
    PREEMPTIBLE
        .needs(SAVE_EVERY, "preemptible needs save_every_secs, and a program that continues from its checkpoint"),
    PREEMPTIBLE.excludes(NOT_RESUMABLE, "preemptible cannot be combined with resumable: false"),
    PREEMPTIBLE
        .excludes(DEADLINE, "preemptible cannot be combined with deadline, which a preemption could make it miss"),
    SAVE_EVERY.excludes(REDUNDANCY, "save_every_secs cannot be combined with redundancy"),
    SAVE_EVERY.excludes(CHECK, "save_every_secs cannot be combined with check"),
    SAVE_EVERY.excludes(NOT_METERED, "save_every_secs cannot be combined with metered: false"),
    SAVE_EVERY.excludes(NO_OUTPUTS, "save_every_secs cannot be combined with outputs: false"),
    ARGS.needs(IMAGE, "args needs an image"),
    WORKDIR.needs(IMAGE, "workdir needs an image"),
    OUTPUTS.needs(IMAGE, "outputs needs an image"),
    IMAGE_DEFAULTS.needs(IMAGE, "image_defaults needs an image"),
    ENTRYPOINT.needs(IMAGE, "entrypoint needs an image"),
    REDUNDANCY.excludes(
        IMAGE_BY_TAG,
        "image must be given as NAME@sha256:DIGEST with redundancy: a tag may differ between workers",
    ),
    JUDGE_ARGS.excludes(JUDGE_TYPE, "check.args must not be given with check.type"),
    MODEL.needs(TYPE_MODEL, MODEL_RULE),
    MODEL_PATH.needs(MODEL, MODEL_RULE),
    MODEL_LIMITS.needs(MODEL, "model_limits needs a model"),
    METERED
        .excludes(REDUNDANCY, "metered cannot be combined with redundancy")
        .hint("To protect a metered job against wrong results, use trusted workers or check."),
    INPUT_OF.excludes(PAYLOAD, ONE_INPUT),
    INPUT_OF.excludes(INPUT, ONE_INPUT),
    INPUT.excludes(PAYLOAD, "input must not be given together with payload"),
    ESCALATION
        .needs(MAX_PRICE, "price_escalation needs a max_price")
        .hint("Set max_price, up to which the offer rises, or omit price_escalation."),
    CHECK.excludes(REDUNDANCY, "check must not be given with redundancy"),
    JUDGE_TYPE.excludes(CLAIMED_FILE, CLAIMED_IS_RESERVED),
    JUDGE_ARGS.excludes(CLAIMED_FILE, CLAIMED_IS_RESERVED),
    JUDGE_ARGS.needs(IMAGE, "check.args must be given with an image"),
    CHECK_WITHOUT_JUDGE.excludes(
        IMAGE_BY_TAG,
        "image must be given as NAME@sha256:DIGEST with check: a tag may differ between workers",
    ),
    KEEP_WARM.excludes(CHECK, "keep_warm_secs cannot be combined with check"),
    KEEP_WARM.excludes(REDUNDANCY, "keep_warm_secs cannot be combined with redundancy"),
    KEEP_WARM.excludes(SAVE_EVERY, "keep_warm_secs cannot be combined with save_every_secs"),
    KEEP_WARM.excludes(MODEL, "keep_warm_secs cannot be combined with model"),
    KEEP_WARM.excludes(PARENT_OUTPUTS, "keep_warm_secs cannot be combined with the outputs of other jobs"),
    SSH.excludes(CHECK, "ssh cannot be combined with check"),
    SSH.excludes(REDUNDANCY, "ssh cannot be combined with redundancy"),
    SSH.excludes(KEEP_WARM, "ssh cannot be combined with keep_warm_secs"),
    SSH.excludes(NOT_METERED, "ssh cannot be combined with metered: false"),
];

const ONE_INPUT: &str = "input_of must not be given together with payload or input";
const CLAIMED_IS_RESERVED: &str = "files must leave the name claimed to the judge";

const ARGS: Term = term("`args`", |job| job.args.as_ref().is_some_and(|args| !args.is_empty()));
const CHECK: Term = term("`check`", |job| job.check.is_some());
const CHECK_WITHOUT_JUDGE: Term = term("`check` without `type` or `args`", has_check_without_judge);
const CLAIMED_FILE: Term = term("the name `claimed` in `files` or `shared`", has_claimed_file);
const ENTRYPOINT: Term = term("`entrypoint`", |job| job.entrypoint.is_some());
const ESCALATION: Term = term("`price_escalation`", |job| job.price_escalation.is_some());
const IMAGE: Term = term("`image`", |job| job.image.is_some());
const IMAGE_BY_TAG: Term = term("an `image` without `@sha256:DIGEST`", has_image_by_tag);
const IMAGE_DEFAULTS: Term = term("`image_defaults`", |job| job.image_defaults == Some(true));
const INPUT: Term = term("`input`", |job| job.input.is_some());
const INPUT_OF: Term = term("`input_of`", |job| job.input_of.is_some());
const JUDGE_ARGS: Term = term("`check.args`", |job| job.check.as_ref().and_then(CheckDto::judge_args).is_some());
const JUDGE_TYPE: Term = term("`check.type`", |job| job.check.as_ref().is_some_and(|check| check.r#type.is_some()));
const KEEP_WARM: Term = term("`keep_warm_secs`", |job| job.keep_warm_secs.is_some());
const MAX_PRICE: Term = term("`max_price`", |job| job.max_price.is_some());
const METERED: Term = term("`metered`", |job| job.metered == Some(true));
const CONFIRMS_FETCH: Term = term("`confirms_fetch`", |job| job.confirms_fetch == Some(true));
const GPUS: Term =
    term("`resources.gpus`", |job| job.resources.as_ref().and_then(|it| it.gpus).is_some_and(|it| it.0 > 0));
const IDLE_TIMEOUT: Term = term("`idle_timeout_secs`", |job| job.idle_timeout_secs.is_some());
const DEADLINE: Term = term("`deadline`", |job| job.deadline.is_some());
const MODEL: Term = term("`model`", |job| job.model.is_some());
const MODEL_LIMITS: Term = term("`model_limits`", |job| job.model_limits.is_some());
const MODEL_PATH: Term = term("`model_path`", |job| job.model_path.is_some());
const NO_OUTPUTS: Term = term("`outputs: false`", |job| job.outputs == Some(false));
const NOT_METERED: Term = term("`metered: false`", |job| job.metered == Some(false));
const NOT_RESUMABLE: Term = term("`resumable: false`", |job| job.resumable == Some(false));
const OUTPUTS: Term = term("`outputs`", |job| job.outputs == Some(true));
const PARENT_OUTPUTS: Term = term("`input_of`, or `output_of` or `outputs_of` in `files`", has_parent_outputs);
const PAYLOAD: Term = term("`payload`", |job| job.payload.is_some());
const PREEMPTIBLE: Term = term("`preemptible`", |job| job.preemptible == Some(true));
const REDUNDANCY: Term = term("`redundancy` above 1", |job| job.redundancy.is_some_and(|runs| runs.0 > 1));
const RESUME_FROM: Term = term("`resume_from`", |job| job.resume_from.is_some());
const RUN: Term = term("`run`", |job| job.run.is_some());
const SAVE_GRACE: Term = term("`save_grace_secs`", |job| job.save_grace_secs.is_some());
const SAVE_EVERY: Term = term("`save_every_secs`", |job| job.save_every_secs.is_some());
const SSH: Term = term("`ssh`", |job| job.ssh.is_some());
const STARTS_FROM: Term = term("`starts_from`", |job| job.starts_from.is_some());
const FAILED_PARENTS: Term = term("`allow_failed_parents`", |job| job.allow_failed_parents == Some(true));
const SWEEP: Term = term("`sweep`", |job| job.sweep.is_some());
const TYPE_MODEL: Term = term("the type `model`", |job| job.r#type == models::TYPE);
const WORKDIR: Term = term("`workdir`", |job| job.workdir.as_ref().is_some_and(|path| !path.is_empty()));

/// A rule for the submissions that have `option`.
pub struct Rule {
    pub option: Term,
    pub relation: Relation,
    pub other: Term,
    message: &'static str,
    hint: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Needs,
    Excludes,
}

/// Something that a submission has or lacks: an option, or an option with certain values.
pub struct Term {
    /// Its name in the manual, in Markdown.
    pub name: &'static str,
    is_in: fn(&Submission) -> bool,
}

/// Returns the error of the first rule that the submission breaks.
pub(super) fn check(submission: &Submission) -> Result<(), FieldError> {
    let broken = RULES.iter().find(|rule| rule.is_broken_by(submission));
    broken.map_or(Ok(()), |rule| Err(rule.error()))
}

impl Rule {
    const fn hint(self, hint: &'static str) -> Self {
        Self { hint: Some(hint), ..self }
    }

    fn is_broken_by(&self, submission: &Submission) -> bool {
        if !(self.option.is_in)(submission) {
            return false;
        }
        let has_other = (self.other.is_in)(submission);
        match self.relation {
            Relation::Needs => !has_other,
            Relation::Excludes => has_other,
        }
    }

    fn error(&self) -> FieldError {
        let field = self.message.split(' ').next().unwrap_or_default();
        FieldError { hint: self.hint, ..invalid(field, self.message.to_owned()) }
    }
}

const fn term(name: &'static str, is_in: fn(&Submission) -> bool) -> Term {
    Term { name, is_in }
}

impl Term {
    const fn needs(self, other: Self, message: &'static str) -> Rule {
        Rule { option: self, relation: Relation::Needs, other, message, hint: None }
    }

    const fn excludes(self, other: Self, message: &'static str) -> Rule {
        Rule { option: self, relation: Relation::Excludes, other, message, hint: None }
    }
}

fn has_check_without_judge(job: &Submission) -> bool {
    job.check.as_ref().is_some_and(|check| check.r#type.is_none() && check.judge_args().is_none())
}

fn has_claimed_file(job: &Submission) -> bool {
    job.files.iter().chain(&job.shared).flatten().any(|file| file.name == CLAIMED)
}

fn has_parent_outputs(job: &Submission) -> bool {
    job.input_of.is_some()
        || job.files.iter().flatten().any(|file| file.output_of.is_some() || file.outputs_of.is_some())
}

/// A text that is no image's name is left to the validation of the field.
fn has_image_by_tag(job: &Submission) -> bool {
    let image = job.image.as_deref().and_then(|name| full_image_name(name.trim()));
    image.is_some_and(|image| !image.contains('@'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn submission(mut fields: Value) -> Submission {
        fields.as_object_mut().unwrap().entry("type").or_insert(json!("work"));
        serde_json::from_value(fields).unwrap()
    }

    /// For each rule in its order: a submission that breaks it first, and the field of the error.
    fn cases() -> Vec<(Value, &'static str)> {
        let claimed = json!([{"name": "claimed", "sha256": "ab".repeat(32), "size": 1}]);
        let run = json!({"project": "a", "command": "a"});
        vec![
            (json!({"resume_from": {"sha256": "ab".repeat(32), "size": 1}}), "resume_from"),
            (json!({"save_grace_secs": 1}), "save_grace_secs"),
            (json!({"resumable": false}), "resumable"),
            (json!({"run": {"project": "a", "command": "b"}}), "run"),
            (json!({"confirms_fetch": true}), "confirms_fetch"),
            (json!({"sweep": {"name": "a", "values": [["a=1"]]}}), "sweep"),
            (json!({"starts_from": "a"}), "starts_from"),
            (
                json!({"starts_from": "a", "resume_from": {"sha256": "", "size": 1}, "save_every_secs": 1, "run": run}),
                "starts_from",
            ),
            (
                json!({"starts_from": "a", "allow_failed_parents": true, "save_every_secs": 1, "run": run}),
                "starts_from",
            ),
            (json!({"idle_timeout_secs": 1, "resources": {"gpus": 1}}), "idle_timeout_secs"),
            (json!({"idle_timeout_secs": 1, "save_every_secs": 1, "run": run}), "idle_timeout_secs"),
            (json!({"preemptible": true}), "preemptible"),
            (json!({"preemptible": true, "save_every_secs": 1, "resumable": false}), "preemptible"),
            (json!({"preemptible": true, "save_every_secs": 1, "deadline": "2100-01-01T00:00:00Z"}), "preemptible"),
            (json!({"save_every_secs": 1, "redundancy": 2, "check": true, "metered": true}), "save_every_secs"),
            (json!({"save_every_secs": 1, "check": true, "metered": false}), "save_every_secs"),
            (json!({"save_every_secs": 1, "metered": false, "outputs": false}), "save_every_secs"),
            (json!({"save_every_secs": 1, "outputs": false, "args": ["ls"]}), "save_every_secs"),
            (json!({"args": ["ls"], "workdir": "/app"}), "args"),
            (json!({"args": [], "workdir": "/app", "outputs": true}), "workdir"),
            (json!({"workdir": "", "outputs": true, "image_defaults": true}), "outputs"),
            (json!({"outputs": false, "image_defaults": true, "entrypoint": "sh"}), "image_defaults"),
            (json!({"image_defaults": false, "entrypoint": ""}), "entrypoint"),
            (json!({"image": "python", "redundancy": 2, "metered": true, "check": true}), "image"),
            (json!({"check": {"type": "judge", "args": ["judge"]}, "model": "a"}), "check.args"),
            (json!({"model": "a", "metered": true, "redundancy": 2}), "model"),
            (json!({"model_path": "/v1/embeddings"}), "model"),
            (json!({"model_limits": {}}), "model_limits"),
            (json!({"metered": true, "redundancy": 2, "check": true}), "metered"),
            (json!({"input_of": "#0", "payload": "", "input": {}}), "input_of"),
            (json!({"input_of": "#0", "input": {}}), "input_of"),
            (json!({"input": {}, "payload": "", "price_escalation": {}}), "input"),
            (json!({"price_escalation": {}, "check": true, "redundancy": 2}), "price_escalation"),
            (json!({"check": {"type": "judge"}, "redundancy": 2, "files": claimed}), "check"),
            (json!({"check": {"type": "judge"}, "shared": claimed}), "files"),
            (json!({"check": {"args": ["judge"]}, "files": claimed}), "files"),
            (json!({"check": {"args": ["judge"]}}), "check.args"),
            (json!({"check": {"args": []}, "image": "python", "files": claimed}), "image"),
            (json!({"keep_warm_secs": 1, "check": true}), "keep_warm_secs"),
            (json!({"keep_warm_secs": 1, "redundancy": 2}), "keep_warm_secs"),
            (json!({"keep_warm_secs": 1, "save_every_secs": 1}), "keep_warm_secs"),
            (json!({"keep_warm_secs": 1, "type": "model", "model": "a"}), "keep_warm_secs"),
            (json!({"keep_warm_secs": 1, "files": [{"name": "a", "outputs_of": []}]}), "keep_warm_secs"),
            (json!({"ssh": "allowed", "check": true}), "ssh"),
            (json!({"ssh": "required", "redundancy": 2}), "ssh"),
            (json!({"ssh": "allowed", "keep_warm_secs": 1}), "ssh"),
            (json!({"ssh": "allowed", "metered": false}), "ssh"),
        ]
    }

    #[test]
    fn each_rule_refuses_in_its_turn_and_names_its_field() {
        assert_eq!(cases().len(), RULES.len(), "every rule needs a case");
        for (position, (fields, field)) in cases().into_iter().enumerate() {
            let job = submission(fields.clone());
            assert_eq!(RULES.iter().position(|rule| rule.is_broken_by(&job)), Some(position), "{fields}");
            let error = job.check(0).unwrap_err();
            assert_eq!((error.field, error.hint), (field, RULES[position].hint), "{fields}");
            assert_eq!(error.detail, RULES[position].message);
        }
    }

    #[test]
    fn neighbours_of_the_refused_combinations_are_accepted() {
        let by_digest = format!("python@sha256:{}", "ab".repeat(32));
        for mut fields in [
            json!({"save_every_secs": 1, "redundancy": 1, "check": false, "metered": true}),
            json!({"metered": false, "redundancy": 2, "image": by_digest}),
            json!({"metered": true, "check": true, "image": by_digest}),
            json!({"keep_warm_secs": 1, "metered": true, "redundancy": 1, "check": false}),
            json!({"ssh": "required", "redundancy": 1, "check": false}),
            json!({"check": {"args": ["judge"]}, "image": "python"}),
            json!({"check": {"type": "judge", "args": []}, "image": "python"}),
        ] {
            fields["payload"] = json!("");
            assert_eq!(submission(fields.clone()).check(0).err(), None, "{fields}");
        }
    }
}
