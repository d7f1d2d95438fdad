//! `job submit`: one job per input, each with its own idempotency key. Many are submitted in parallel, distributed over
//! the nodes that were named.

mod container;
mod extras;
pub(crate) mod files;
pub(super) mod help;
pub(crate) mod input_uri;
mod keys;
pub(crate) mod labels;
mod limit;
pub(crate) mod outcome;
mod parents;
mod resume;
mod script;
mod sender;
mod sending;
pub(crate) mod submission_log;
mod trust;
pub(crate) mod unfinished;
mod update;
pub(crate) mod wasm;

use std::path::{Path, PathBuf};

use ciro_submission::spec_file;
use serde_json::{Map, Value, json};

use self::files::Source;
use self::sending::{submit, wait_each};
use self::submission_log::SubmissionLog;
pub(crate) use self::trust::ensure_trusted_worker;
use super::Remote;
use super::error::Failure;
use crate::connection::client::Client;
use crate::connection::typed::Job;
use crate::jobs::awaited_end::AwaitedEnd;
use crate::jobs::wait;
use crate::terminal::output;
use crate::terminal::suggested::Suggested;
use crate::terminal::typed::time_ahead;
use crate::uploads::upload::Content;

pub(super) use container::mebibytes;
pub(super) use script::{Prepared, Script, prepare_script, script_spec};

/// Number of parallel submissions.
const AT_ONCE: usize = 32;

/// A submission has exactly one of these.
const INPUT_FIELDS: [&str; 3] = ["payload", "input", "input_of"];

const POLICIES: &[&str] = &["balanced", "best_match", "lowest_cost", "fastest_response", "highest_reputation"];

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  ciro-coordinator job submit --type sha256 README.md --wait\n  \
    ciro-coordinator job submit --type sha256 src/ --wait\n  echo hello | ciro-coordinator job submit --type wordcount -\n  \
    ciro-coordinator job submit --wasm module.wasm --input data.bin --wait")]
pub struct Args {
    #[command(flatten)]
    pub job: JobArgs,
    /// Bring the batch of the first --tag up to date: run only the inputs for which it has no completed job with the same
    /// options. Name all inputs, because the jobs of the others leave the batch
    #[arg(long)]
    update: bool,
    /// Wait until every job has ended; exit code 5 unless all completed
    #[arg(long, short)]
    wait: bool,
    /// Maximum time to wait, such as 90s or 2h; exit code 6 after that, or 3 if no node answers. By default 300 s,
    /// and --patience in an outage
    #[arg(long, value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    wait_timeout: Option<u64>,
}

/// The options that describe a job.
#[derive(Debug, clap::Args)]
pub struct JobArgs {
    /// The input file; - is standard input. `job submit` also takes several, or directories: one job per file
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// The same as PATH
    #[arg(long = "file", short, visible_alias = "input", value_name = "PATH")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    module: wasm::Args,
    /// The payload as text
    #[arg(long, value_name = "TEXT", conflicts_with = "input_uri", allow_hyphen_values = true)]
    payload: Option<String>,
    #[command(flatten)]
    reference: input_uri::Reference,
    #[command(flatten)]
    extras: extras::Args,
    #[command(flatten)]
    container: container::Args,
    #[command(flatten)]
    parents: parents::Args,
    #[command(flatten)]
    resume: resume::Args,
    /// The job type; workers declare which types they run
    #[arg(long = "type", short = 't', value_name = "TYPE")]
    kind: Option<String>,
    /// A submission in JSON, for fields without a flag; flags win over it; - is standard input
    #[arg(long, value_name = "PATH")]
    spec: Option<PathBuf>,
    /// From 1 (lowest) to 10 (highest)
    #[arg(long)]
    priority: Option<u64>,
    /// The highest price to pay: such as 0.5STRK, or a whole number in the token's smallest unit
    #[arg(long, value_name = "AMOUNT")]
    max_price: Option<String>,
    /// Wait for busy workers rather than pay more than N times the going price. By default 10, or 1.5 with the
    /// policy of lowest cost
    #[arg(long, value_name = "N|none", value_parser = crate::terminal::typed::price_factor)]
    max_price_factor: Option<f64>,
    /// Pay for the time that the job uses, also if it is cancelled or fails. By default only a completed job pays, and
    /// some workers charge their hourly prices for the whole timeout. A timeout ends such a job, as does an error of its
    /// program after the first 30 s
    #[arg(long)]
    metered: bool,
    /// The job fails if it is not complete by then: RFC 3339, or a duration from now such as 2h
    #[arg(long, value_name = "TIME")]
    deadline: Option<String>,
    /// Maximum duration of one attempt, such as 90s or 2h
    #[arg(long = "timeout", value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    timeout_secs: Option<u64>,
    /// How long a run waits for its worker if that goes offline. By default this grows with the run's age
    #[arg(long = "disconnect-grace", value_name = "DURATION", value_parser = crate::terminal::typed::seconds)]
    disconnect_grace_secs: Option<u64>,
    /// Number of attempts before the job fails. With --metered or --save-every, a timeout ends it at once, as does an
    /// error of its program after the first 30 s
    #[arg(long, value_name = "COUNT")]
    max_attempts: Option<u64>,
    /// Do not run the job again if its program exits with an error. Lost workers are still retried, and so are
    /// timeouts unless the job is metered
    #[arg(long)]
    exit_is_final: bool,

    /// Number of workers that run the job independently, 1 to 5; more than half must return the same output. Above 1,
    /// it excludes --check, --metered and --save-every
    #[arg(long, value_name = "COUNT")]
    redundancy: Option<u64>,
    #[command(flatten)]
    trust: trust::Args,
    /// Only workers with this many cores; reserves nothing
    #[arg(long, value_name = "COUNT")]
    min_cpu_cores: Option<u64>,
    /// Only workers with this much memory; reserves nothing
    #[arg(long, value_name = "GB")]
    min_ram_gb: Option<f64>,
    /// Only workers whose GPUs have this much memory; --gpus reserves them
    #[arg(long, value_name = "GB")]
    min_gpu_memory_gb: Option<f64>,
    /// Required framework; repeat the option for several
    #[arg(long = "framework", value_name = "NAME")]
    frameworks: Vec<String>,
    /// Preferred region or country, like eu-north, eu or SE; repeat the option for several
    #[arg(long = "region", value_name = "NAME")]
    regions: Vec<String>,
    /// How bids are compared
    #[arg(long, value_name = "NAME", value_parser = Suggested(POLICIES))]
    policy: Option<String>,
    /// A tag of the job; repeat the option for several
    #[arg(long = "tag", value_name = "TAG", allow_negative_numbers = true)]
    tags: Vec<String>,
    /// A label, after which `job result --output-dir` names the output. By default the name of the file
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// The client's account on chain; a settled job can name one only if the cluster charges clients
    #[arg(long, value_name = "ADDRESS")]
    client_address: Option<String>,
    /// URL that gets a request when the job ends, http or https
    #[arg(long, value_name = "URL")]
    callback: Option<String>,
    /// How the job is settled on chain
    #[arg(long, value_name = "POLICY", value_parser = Suggested(&["none", "settle_later", "register_before_distribution"]))]
    settlement: Option<String>,
    /// The confirmation that a transaction needs before its stage counts
    #[arg(long, value_name = "NAME", value_parser = Suggested(&["preconfirmed", "accepted_l2", "accepted_l1"]))]
    confirmation: Option<String>,
    /// Submissions with the same key are the same job. With several inputs, each gets its own key derived from this one
    /// and the input's name, so repeating the command submits only missing jobs. Random by default
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    idempotency_key: Option<String>,
    /// Print the usual options
    #[arg(short = 'h')]
    pub wants_short_help: bool,
    /// Print all options
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

impl JobArgs {
    /// Whether the options describe the job themselves, so that `--resume-from` adds only a checkpoint.
    fn is_described(&self) -> bool {
        self.kind.is_some() || self.spec.is_some() || self.container.has_image()
    }

    async fn earlier(&self, client: &Client) -> Result<Option<resume::Earlier>, Failure> {
        self.resume.earlier(client, !self.is_described()).await
    }

    /// The submission without its payload.
    fn spec(&self, earlier: Option<resume::Earlier>) -> Result<Map<String, Value>, Failure> {
        let model = earlier.as_ref().filter(|_| !self.is_described());
        let inherited = model.map(|job| job.options(self.policy.is_some()));
        let base = self.spec.as_deref().map(read_spec).transpose()?.or(inherited);
        let mut spec = self.with_flags(base.unwrap_or_default())?;
        let has_input = !self.named().is_empty() || self.payload.is_some() || self.reference.is_given();
        model.map_or(Ok(()), |job| job.add_input(&mut spec, has_input))?;
        earlier.map_or(Ok(()), |job| job.add_checkpoint(&mut spec))?;
        Ok(spec)
    }

    fn with_flags(&self, mut spec: Map<String, Value>) -> Result<Map<String, Value>, Failure> {
        if self.module.is_given() {
            spec.entry("type").or_insert_with(|| json!("wasm"));
        }
        let mut set = |name: &str, value: Option<Value>| {
            if let Some(value) = value {
                spec.insert(name.to_owned(), value);
            }
        };
        set("type", self.kind.clone().map(Value::from));
        set("priority", self.priority.map(Value::from));
        set("max_price", self.max_price.clone().map(Value::from));
        set("max_price_factor", self.max_price_factor.map(Value::from));
        set("metered", self.metered.then_some(Value::Bool(true)));
        set("save_every_secs", self.resume.save_every.map(Value::from));
        set("save_grace_secs", self.resume.save_grace.map(Value::from));
        set("resumable", self.resume.not_resumable.then_some(Value::Bool(false)));
        set("preemptible", self.resume.preemptible.then_some(Value::Bool(true)));
        set("deadline", self.deadline.as_deref().map(|text| time_ahead(text).into()));
        set("timeout_secs", self.timeout_secs.map(Value::from));
        set("disconnect_grace_secs", self.disconnect_grace_secs.map(Value::from));
        set("redundancy", self.redundancy.map(Value::from));
        set("client_address", self.client_address.clone().map(Value::from));
        set("callback_url", self.callback.clone().map(Value::from));
        set("policy", self.policy.clone().map(Value::from));
        set("tags", texts(&self.tags));
        set("name", self.name.clone().map(Value::from));
        set("settlement", self.settlement_field());
        if let Some(input) = self.reference.input(&self.named())? {
            replace_input(&mut spec, "input", input);
        }
        self.extras.add_variables(&mut spec)?;
        self.container.add_to(&mut spec)?;
        merge(&mut spec, "retry", [("exit_is_final", self.exit_is_final.then_some(Value::Bool(true)))])?;
        self.trust.add_to(&mut spec)?;
        merge(&mut spec, "retry", [("max_attempts", self.max_attempts.map(Value::from))])?;
        let requirements = [
            ("min_cpu_cores", self.min_cpu_cores.map(Value::from)),
            ("min_ram_gb", self.min_ram_gb.map(Value::from)),
            ("min_gpu_memory_gb", self.min_gpu_memory_gb.map(Value::from)),
            ("required_frameworks", texts(&self.frameworks)),
            ("preferred_regions", texts(&self.regions)),
        ];
        merge(&mut spec, "requirements", requirements)?;
        if spec.contains_key("type") {
            Ok(spec)
        } else {
            Err(Failure::usage("the job type is missing").hint("set --type TYPE, e.g. --type sha256"))
        }
    }

    /// The paths on the command line.
    fn named(&self) -> Vec<PathBuf> {
        self.paths.iter().chain(&self.files).cloned().chain(self.container.paths()).collect()
    }

    fn settlement_field(&self) -> Option<Value> {
        match (&self.settlement, &self.confirmation) {
            (None, None) => None,
            (Some(policy), None) => Some(json!(policy)),
            (None, Some(confirmation)) => Some(json!({ "confirmation": confirmation })),
            (Some(policy), Some(confirmation)) => Some(json!({ "policy": policy, "confirmation": confirmation })),
        }
    }

    /// The inputs, one for each job: the outputs of other jobs, or else those on this machine.
    async fn inputs(&self, spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Source>, Failure> {
        let outputs = self.parents.inputs(spec, client).await?;
        if outputs.is_empty() { self.sources(spec) } else { Ok(outputs) }
    }

    fn sources(&self, spec: &Map<String, Value>) -> Result<Vec<Source>, Failure> {
        let named = self.named();
        self.extras.refuse_glob(&named)?;
        if self.reference.is_given() {
            return Ok(vec![]);
        }
        let complete = INPUT_FIELDS.iter().any(|field| spec.contains_key(*field));
        if named.is_empty() && self.payload.is_none() {
            match (self.module.is_given(), complete) {
                (true, true) => {
                    return Err(Failure::usage("the spec already has an input, which cannot be combined with --wasm"));
                }
                // A module may run without input.
                (true, false) => return files::sources(&[], Some(""), &[]),
                (false, true) => return Ok(vec![]),
                (false, false)
                    if self.extras.has_attachments() || self.parents.is_given() || spec.contains_key("image") =>
                {
                    return files::sources(&[], Some(""), &[]);
                }
                (false, false) => {}
            }
        }
        files::sources(&named, self.payload.as_deref(), &self.extras.excluded)
    }

    /// Adds what needs the cluster or this machine's files. Returns the files that are still to be uploaded.
    async fn resolve(&self, spec: &mut Map<String, Value>, client: &Client) -> Result<Vec<Content>, Failure> {
        crate::money::currency::resolve(spec, client).await?;
        trust::resolve_workers(spec, client).await?;
        let mut attachments = self.parents.add_to(spec, client).await?;
        attachments.extend(self.extras.attach(spec, client).await?);
        Ok(attachments)
    }

    pub fn excluded(&self) -> &[String] {
        &self.extras.excluded
    }

    fn has_relative_deadline(&self) -> bool {
        self.deadline.as_deref().is_some_and(|text| time_ahead(text) != text)
    }

    /// Whether the same command would submit the same jobs again. A pipe may have other content the next time.
    fn is_repeatable(&self, sources: &[Source]) -> bool {
        let stays =
            |source: &Source| matches!(source, Source::File(_) | Source::OutputOf { .. }) || source.name() == "payload";
        self.idempotency_key.is_none() && sources.iter().all(stays)
    }
}

fn texts(values: &[String]) -> Option<Value> {
    (!values.is_empty()).then(|| json!(values))
}

/// Sets the given fields in the object `name`, which is created only if there are any.
fn merge<const N: usize>(
    spec: &mut Map<String, Value>,
    name: &str,
    values: [(&str, Option<Value>); N],
) -> Result<(), Failure> {
    for (key, value) in values {
        let Some(value) = value else { continue };
        let object = spec.entry(name).or_insert(Value::Null);
        if object.is_null() {
            *object = json!({});
        }
        let Value::Object(object) = object else {
            return Err(Failure::usage(format!("{name} in the spec is not an object, so no flag can add to it")));
        };
        object.insert(key.to_owned(), value);
    }
    Ok(())
}

/// Sets one of the [`INPUT_FIELDS`], and removes the others, since flags win over a spec.
fn replace_input(spec: &mut Map<String, Value>, field: &str, value: Value) {
    spec.retain(|name, _| !INPUT_FIELDS.contains(&name.as_str()));
    spec.insert(field.to_owned(), value);
}

/// Appends to the list `name`.
fn append(spec: &mut Map<String, Value>, name: &str, item: Value) -> Result<(), Failure> {
    let no_list = || Failure::usage(format!("{name} in the spec is not a list, so no flag can add to it"));
    spec.entry(name).or_insert(json!([])).as_array_mut().ok_or_else(no_list)?.push(item);
    Ok(())
}

fn read_spec(path: &Path) -> Result<Map<String, Value>, Failure> {
    let shown = path.display();
    spec_file::parse(&files::read(path)?).map_err(|error| Failure::usage(format!("{shown}: {error}")))
}

pub async fn run(args: Args, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let limit = || wait::Limit::of_option(args.wait_timeout);
    let then = async |outcomes| if args.wait { wait_each(client, outcomes, limit()).await } else { outcomes };
    let mut spec = args.job.spec(args.job.earlier(client).await?)?;
    let sources = args.job.inputs(&mut spec, client).await?;
    if sources.len() > 1 && spec.contains_key("resume_from") {
        output::say(&format!(
            "warning: all {} inputs start from this one checkpoint. To continue only its own job, name only that input",
            sources.len()
        ));
    }
    if args.update {
        let log = SubmissionLog::of_update(sources.len());
        let work = async {
            Ok::<_, Failure>(then(update::run(&args.job, (spec, sources), &log, client, remote).await?).await)
        };
        return tokio::select! {
            outcomes = work => outcome::show_many(&outcomes?, args.wait, &log, client, remote).await,
            () = submission_log::interrupted() => Err(log.interruption()),
        };
    }
    let (outcomes, log) = submit(&args.job, (spec, sources), args.wait, None, client, then).await?;
    if log.is_single() {
        outcome::show_one(outcomes, args.wait, client, remote).await
    } else {
        outcome::show_many(&outcomes, args.wait, &log, client, remote).await
    }
}

/// Submits a single job, and returns it. Its end may follow in `end`.
pub(super) async fn one(
    args: &JobArgs,
    wants_directory: bool,
    end: &AwaitedEnd,
    client: &Client,
) -> Result<Job, Failure> {
    let mut spec = args.spec(args.earlier(client).await?)?;
    if wants_directory && spec.contains_key("image") {
        spec.insert("outputs".to_owned(), true.into());
    } else if let Some(kind) = spec.get("type").and_then(Value::as_str).filter(|_| wants_directory) {
        crate::jobs::returned_files::ensure_returned(kind, client).await?;
    }
    let sources = args.inputs(&mut spec, client).await?;
    let several = Failure::usage(format!("there are {} inputs, and this command runs one job", sources.len()))
        .hint("use `job submit --tag TAG --wait`, then `job result --tag TAG --output-dir DIRECTORY`");
    if sources.len() > 1 {
        return Err(several);
    }
    let (mut outcomes, _) = submit(args, (spec, sources), false, Some(end), client, async |outcomes| outcomes).await?;
    outcomes.pop().ok_or(several)?.into_job()
}

#[cfg(test)]
mod tests;
