//! The fields of a submission that choose workers, and that ask for checks.

use ciro_domain::WorkerId;
use ciro_domain::jobs::extension::JobExtension;
use ciro_domain::jobs::job::{DAY_SECS, JobSpec};
use ciro_domain::trust::check::{Check, Judge};
use ciro_domain::trust::{NAMED_MAX, WorkerChoice};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::openapi::{OneOfBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::decode::Int;
use super::json_format::fraction;
use super::{FieldError, NAME_RULE, Submission, integer, invalid, is_name, number, permille, small};

/// The workers that may hear of the job and run it. All conditions must hold.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = WorkerChoiceIn)]
pub struct WorkersDto {
    /// Only workers that the operator trusts.
    pub trusted: Option<bool>,
    /// Only the workers with these ids.
    #[schema(min_items = 1, max_items = 64)]
    pub only: Option<Vec<String>>,
    /// None of the workers with these ids.
    #[schema(max_items = 64)]
    pub except: Option<Vec<String>>,
}

/// How the results of strangers are checked.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckDto {
    /// The mean share of wrong results that may get through. With 0, every result is checked.
    #[schema(minimum = 0, maximum = 1, default = 0.01)]
    pub max_wrong: Option<f64>,
    /// Checks for each job. Beyond it, trusted workers run the jobs themselves.
    #[schema(minimum = 0, maximum = 1, default = 0.15)]
    pub budget: Option<f64>,
    /// How long a stranger's lot takes further jobs.
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 86_400, default = 3600)]
    pub hold_secs: Option<Int>,
    /// A job type that judges a result. By default the job runs again, and the outputs must be identical.
    #[schema(pattern = "^[a-z][a-z0-9_]{0,63}$")]
    pub r#type: Option<String>,
    /// In place of `type`: the arguments with which the job's image judges a result.
    #[schema(max_items = 256)]
    pub args: Option<Vec<String>>,
    /// If the batch turns out not to be repeatable, a held result completes the job and is paid, although nobody has
    /// checked it.
    pub deliver_unchecked: Option<bool>,
}

impl CheckDto {
    /// An empty list counts as none.
    pub(super) fn judge_args(&self) -> Option<&Vec<String>> {
        self.args.as_ref().filter(|args| !args.is_empty())
    }
}

pub(super) fn check_schema() -> Schema {
    let about = "Holds the results of strangers until trusted workers have checked a sample. true uses the defaults.";
    let nothing = utoipa::openapi::Object::with_type(utoipa::openapi::Type::Null);
    OneOfBuilder::new().item(nothing).item(bool::schema()).item(CheckDto::schema()).description(Some(about)).into()
}

/// Reads `true`, `false`, null or an object.
pub(super) fn read_check<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<CheckDto>, D::Error> {
    struct Reader;

    impl<'de> Visitor<'de> for Reader {
        type Value = Option<CheckDto>;

        fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("true, false or an object")
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_bool<E>(self, is_checked: bool) -> Result<Self::Value, E> {
            Ok(is_checked.then(CheckDto::default))
        }

        fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
            CheckDto::deserialize(MapAccessDeserializer::new(fields)).map(Some)
        }
    }

    deserializer.deserialize_any(Reader)
}

pub(super) fn extensions(submission: &Submission) -> Result<impl Iterator<Item = JobExtension>, FieldError> {
    let workers = submission.requirements.as_ref().and_then(|requirements| requirements.workers.as_ref());
    let choice = workers.map(choice).transpose()?.filter(|choice| *choice != WorkerChoice::default());
    let check = submission.check.as_ref().map(check).transpose()?;
    let all = [choice.map(|it| JobExtension::Workers(it.into())), check.map(|it| JobExtension::Check(it.into()))];
    let takes_all = submission.check.as_ref().is_some_and(|check| check.deliver_unchecked == Some(true));
    Ok(all.into_iter().flatten().chain(takes_all.then_some(JobExtension::DeliversUnchecked)))
}

fn choice(dto: &WorkersDto) -> Result<WorkerChoice, FieldError> {
    const ONLY: &str = "requirements.workers.only";
    let only = ids(ONLY, dto.only.as_deref().unwrap_or_default())?;
    let except = ids("requirements.workers.except", dto.except.as_deref().unwrap_or_default())?;
    // A list that came out empty by mistake must not send private data to everybody.
    if dto.only.is_some() && only.iter().all(|worker| except.contains(worker)) {
        return Err(invalid(ONLY, format!("{ONLY} must name a worker that is not excluded")));
    }
    Ok(WorkerChoice { trusted: dto.trusted.unwrap_or(false), only, except })
}

fn ids(field: &'static str, texts: &[String]) -> Result<Vec<WorkerId>, FieldError> {
    let wrong = || invalid(field, format!("{field} must have at most {NAMED_MAX} ids, as `worker list` shows them"));
    let mut ids: Vec<WorkerId> =
        texts.iter().map(|text| text.parse().map_err(|_| wrong())).collect::<Result<_, _>>()?;
    ids.sort_unstable();
    ids.dedup();
    if texts.len() <= NAMED_MAX { Ok(ids) } else { Err(wrong()) }
}

fn check(dto: &CheckDto) -> Result<Check, FieldError> {
    let usual = Check::default();
    let judge = match &dto.r#type {
        Some(kind) if !is_name(kind) => return Err(invalid("check.type", format!("check.type must be {NAME_RULE}"))),
        Some(kind) => Some(Judge::Type(kind.clone())),
        None => dto.judge_args().cloned().map(Judge::Args),
    };
    let max_wrong = number("check.max_wrong", dto.max_wrong, 0.0..=1.0, fraction(usual.max_wrong_permille))?;
    let budget = number("check.budget", dto.budget, 0.0..=1.0, fraction(usual.budget_permille))?;
    let hold_secs = integer("check.hold_secs", dto.hold_secs, 1..=DAY_SECS.into(), usual.hold_secs.into())?;
    Ok(Check {
        max_wrong_permille: permille(max_wrong),
        budget_permille: permille(budget),
        hold_secs: small(hold_secs),
        judge,
    })
}

/// Refuses arguments of a judge that no container can have.
pub(super) fn ensure_judge_is_valid(spec: &JobSpec) -> Result<(), FieldError> {
    let Some(Judge::Args(args)) = spec.check().and_then(|check| check.judge.as_ref()) else { return Ok(()) };
    if spec.container().is_some_and(|container| container.judge(args).invalid_field().is_some()) {
        return Err(invalid("check.args", "check.args must be at most 256 texts of 32 KiB in all, without NUL".into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValidSubmission;

    fn read(fields: &str) -> Result<ValidSubmission, String> {
        let text = format!(r#"{{"type": "work", "payload": "", {fields}}}"#);
        let submission = Submission::from_json(text.as_bytes()).map_err(|error| error.field.unwrap_or_default())?;
        submission.check(100).map_err(|error| error.field.to_owned())
    }

    #[test]
    fn all_spellings_of_the_default_check_are_one_submission() {
        let forms = ["true", "{}", r#"{"max_wrong": 0.01, "budget": 0.15}"#, r#"{"maxWrong": "0.01"}"#];
        let prints = forms.map(|form| read(&format!(r#""check": {form}"#)).unwrap().fingerprint());
        assert_eq!(prints, [prints[0]; 4]);
        for nothing in [r#""check": false"#, r#""check": null"#, r#""requirements": {"workers": {"trusted": false}}"#] {
            let plain = read(nothing).unwrap();
            assert!(plain.spec.extensions.is_empty() && plain.fingerprint() != prints[0], "{nothing}");
        }
    }

    #[test]
    fn a_wrong_check_or_choice_of_workers_names_its_field() {
        let cases = [
            (r#""check": "yes""#, "check"),
            (r#""check": {"max_wrong": 5}"#, "check.max_wrong"),
            (r#""check": {"budget": -1}"#, "check.budget"),
            (r#""check": {"type": "Judge"}"#, "check.type"),
            (r#""check": {"args": ["judge"]}"#, "check.args"),
            (r#""check": true, "redundancy": 2"#, "check"),
            (r#""check": true, "image": "python""#, "image"),
            (r#""requirements": {"workers": {"only": []}}"#, "requirements.workers.only"),
            (r#""requirements": {"workers": {"except": ["w1"]}}"#, "requirements.workers.except"),
        ];
        for (fields, field) in cases {
            assert_eq!(read(fields).unwrap_err(), field, "{fields}");
        }
    }
}
