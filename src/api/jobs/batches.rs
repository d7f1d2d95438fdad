//! The routes for the [members of a batch](ciro_domain::jobs::batches): an update opens the list and sets it, and a reader
//! asks whether the batch is whole.

use std::collections::BTreeSet;

use ciro_bodies::batches::{ListBody, Lists};
use ciro_consensus as consensus;
use ciro_domain::jobs::batches::{self, BatchCommand, BatchKey, Entry, FORMER_MAX, List, Outdating};
use ciro_domain::jobs::job::Source;
use ciro_domain::{Command, JobId, JobState, State};
use ciro_submission::stages::{self, StageDto};
use ciro_submission::{JOB_NAME_MAX, invalid};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use warp::reply::Response;

use super::submit::{commit, parsed};
use crate::access::Need;
use crate::problem::{Code, Problem};
use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::route::Route;
use crate::{Api, Limits, decode, json_format, respond};
use ciro_bodies::job::client_name;

/// Missing members that an answer names.
const NAMED_MAX: usize = 20;

pub(super) fn routes(limits: &Limits) -> [Route; 3] {
    let tag = || Param::new("tag", Kind::Text(64), "The tag of the batch; required.");
    let refusals = [Code::InvalidField, Code::NotAvailable, Code::BatchesFull, Code::Conflict];
    [
        Route::get(Need::SeeJobs, "/batches", "Get what the last update has left in a batch", get)
            .param(tag())
            .fresh()
            .answers::<Lists>(200, "One entry for each client that has updated the tag")
            .problems(&[Code::InvalidField, Code::NotAvailable]),
        Route::post(Need::ChangeJobs, "/batches/open", "Begin an update of the caller's batch", open)
            .param(tag())
            .takes::<Size>(true, limits.body_bytes)
            .answers::<Revision>(200, "The batch counts as unfinished until its members are set")
            .write()
            .problems(&refusals),
        Route::post(Need::ChangeJobs, "/batches/members", "Set the members of the caller's batch", set)
            .param(tag())
            .takes::<Members>(true, limits.batch_bytes)
            .answers::<Revision>(200, "The caller's other jobs with the tag have left the batch. No job is cancelled")
            .write()
            .problems(&refusals),
    ]
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BatchSize)]
struct Size {
    /// The number of members that the update will set, and the bytes of all their names.
    members: u32,
    name_bytes: u32,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BatchMembers)]
struct Members {
    members: Vec<Member>,
    /// The names of jobs that leave the batch. The cluster adds those of its earlier list.
    #[serde(default)]
    former_names: Vec<String>,
    #[serde(default)]
    stages: Vec<StageDto>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BatchMember)]
struct Member {
    #[schema(format = "uuid")]
    id: String,
    /// The name of its output; empty for none.
    name: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = BatchRevision)]
struct Revision {
    revision: u64,
}

/// The caller's batch.
fn key_of(request: &Request) -> Result<BatchKey, Problem> {
    let key = request.text("tag").and_then(|tag| BatchKey::of(request.caller.source, tag));
    Ok(key.ok_or_else(|| invalid("tag", "tag is missing".to_owned()))?)
}

/// Another client's list counts only while it has a member, since only that client can repair it.
async fn get(api: Api, request: Request) -> Result<Response, Problem> {
    let (own, scope, client) = (key_of(&request)?, request.caller.scope, api.client().clone());
    let answer = move || {
        let view = client.view();
        let lists = view.batches().lists_of(&own.tag).filter(|(key, _)| scope.lists(key.source()));
        let bodies =
            lists.map(|(key, list)| ListBody { is_own: *key == own, ..body(&view, &client, key.source(), list) });
        respond::json(&Lists { batches: bodies.filter(|body| body.is_own || body.missing < body.members).collect() })
    };
    api.run_blocking(answer).await?
}

fn body(view: &State, client: &consensus::Handle, source: Source, list: &List) -> ListBody {
    let is_kept = |id: JobId| view.job(id).is_some() || (client.archived_state(id).is_some() && !client.is_lost(id));
    let is_missing = |member: &&Entry| !is_kept(member.job) && !view.batches().is_replaced_since(member.job, list.at);
    let missing: Vec<&Entry> = list.members().iter().filter(is_missing).collect();
    let names: BTreeSet<&str> = missing.iter().map(|member| &*member.name).filter(|name| !name.is_empty()).collect();
    ListBody {
        client: client_name(view, source).map(str::to_owned),
        is_own: false,
        revision: list.revision,
        updated_at: json_format::time(list.at),
        is_unfinished: list.is_open,
        members: list.members().len(),
        missing: missing.len(),
        missing_names: names.into_iter().take(NAMED_MAX).map(str::to_owned).collect(),
        former_names: list.former().iter().map(|former| former.name.to_string()).collect(),
    }
}

async fn open(api: Api, request: Request) -> Result<Response, Problem> {
    let Size { members, name_bytes } = decode::json(&request.body)?;
    let key = key_of(&request)?;
    let entry_bytes = batches::entry_bytes(members.into(), name_bytes.into());
    change(&api, &key, vec![BatchCommand::Open { key: key.clone(), entry_bytes }]).await
}

async fn set(api: Api, request: Request) -> Result<Response, Problem> {
    let key = key_of(&request)?;
    let given: Members = parsed(&api, request.body, |body| Ok(decode::json(body)?)).await?;
    let earlier = api.client().read(|state| state.batches().list(key.source(), &key.tag).cloned()).unwrap_or_default();
    let own = key.clone();
    let commands = move || {
        let members = members(given.members)?;
        let former = former(&members, &given.former_names, &earlier);
        Ok::<_, Problem>(BatchCommand::parts(&own, &former, &members, &stages::checked(&given.stages)?))
    };
    change(&api, &key, api.run_blocking(commands).await??).await
}

/// Sorted.
fn members(given: Vec<Member>) -> Result<Vec<Entry>, Problem> {
    let entry = |Member { id, name }: Member| {
        let job = id.parse().ok().filter(|id| *id != Entry::FORMER)?;
        is_name(&name).then(|| Entry { job, name: name.into() })
    };
    let refusal = || {
        let detail = format!("members must have different ids of jobs, and names of at most {JOB_NAME_MAX} bytes");
        invalid("members", detail)
    };
    let mut members: Vec<Entry> = given.into_iter().map(entry).collect::<Option<_>>().ok_or_else(refusal)?;
    members.sort_unstable();
    if members.is_sorted_by(|a, b| a.job < b.job) { Ok(members) } else { Err(refusal().into()) }
}

fn is_name(name: &str) -> bool {
    name.len() <= JOB_NAME_MAX && !name.contains(char::is_control)
}

/// Sorted. Beyond the limit, the names that left earlier are forgotten.
fn former(members: &[Entry], given: &[String], earlier: &List) -> Vec<Entry> {
    let taken: BTreeSet<&str> = members.iter().map(|member| &*member.name).collect();
    let known = earlier.members().iter().chain(earlier.former()).map(|entry| &*entry.name);
    let mut names = BTreeSet::new();
    for name in given.iter().map(String::as_str).chain(known) {
        if names.len() < FORMER_MAX && !name.is_empty() && is_name(name) && !taken.contains(name) {
            names.insert(name);
        }
    }
    names.into_iter().map(|name| Entry { job: Entry::FORMER, name: name.into() }).collect()
}

async fn change(api: &Api, key: &BatchKey, commands: Vec<BatchCommand>) -> Result<Response, Problem> {
    for command in commands {
        commit(api, vec![Command::Batch(command.into())]).await?.remove(0)?;
    }
    let revision = api.client().read(|state| Some(state.batches().list(key.source(), &key.tag)?.revision));
    respond::json(&Revision { revision: revision.unwrap_or_default() })
}

pub(super) fn outdating(client: &consensus::Handle) -> Outdating {
    let client = client.clone();
    Outdating::new(move |id| client.archived_state(id) == Some(JobState::Completed))
}
