//! The status of a worker as rows for people.

use std::collections::BTreeMap;

use ciro_domain::Price;
use ciro_worker::owner::status::{
    ByHand, DiskUsage, Earnings, JobCounts, KeptProcess, KeptSave, Market, NextPayout, SshConnection, Status,
};

use indicatif::HumanBytes;

use crate::error::printable;
use crate::terminal::output::{counted, duration};

/// Longest list of running jobs or going prices, and of changes of the reputation. The JSON has all.
const ITEMS_MAX: usize = 10;
const CHANGES_MAX: usize = 3;

pub(super) fn rows(status: &Status) -> Vec<Vec<String>> {
    let id = status.worker_id.map(|id| id.to_string()).unwrap_or_default();
    let sections = [
        ("Worker", vec![status.name.as_ref().map_or_else(|| id.clone(), |name| format!("{name}, {id}"))]),
        ("State", vec![state(status)]),
        ("Why no jobs", causes(status)),
        ("Running", running(status)),
        ("SSH", status.ssh.iter().map(connection).collect()),
        ("Kept warm", status.kept.iter().take(ITEMS_MAX).map(kept).collect()),
        ("Kept saves", kept_saves(status)),
        ("Reputation", reputation(status).into_iter().collect()),
        ("Earnings", earnings(status)),
        ("Rejected", rejected(status).into_iter().collect()),
        ("Paid to", status.payout_address.iter().map(ToString::to_string).collect()),
        ("Your prices", vec![status.prices.clone()]),
        ("Your hours", Some(status.hours.clone()).filter(|hours| !hours.is_empty()).into_iter().collect()),
        ("Disk", status.disk.iter().map(disk).collect()),
        ("Going prices", going_prices(&status.market)),
        ("Jobs", counts(&status.jobs)),
        ("Warnings", status.warnings.clone()),
    ];
    let mut rows = vec![];
    for (mut label, lines) in sections {
        for line in lines {
            rows.push(vec![std::mem::take(&mut label).to_owned(), printable(&line)]);
        }
    }
    rows
}

/// The hourly prices of other workers, and the winning bids of recent jobs.
pub(super) fn going_prices(market: &Market) -> Vec<String> {
    let prices = market.hourly_prices;
    let hourly =
        [(prices.per_gpu, "GPU hour"), (prices.per_cpu, "CPU hour"), (prices.per_memory_gb, "GB hour of memory")];
    let hourly = hourly.into_iter().filter(|(price, _)| price.0 > 0).map(|(price, unit)| (price, unit.to_owned()));
    let by_type = market.going_prices.iter().take(ITEMS_MAX).map(|(kind, price)| (*price, format!("{kind} job")));
    hourly.chain(by_type).map(|(price, unit)| format!("{} per {unit}", market.show(price))).collect()
}

pub(super) fn disk(usage: &DiskUsage) -> String {
    let parts = [
        (usage.cache_bytes, "cache"),
        (usage.client_caches_bytes, "clients' caches"),
        (usage.jobs_bytes, "running jobs"),
        (usage.last_saves_bytes, "last saves"),
        (usage.outputs_bytes, "outputs"),
        (usage.images_bytes, "images"),
    ];
    let parts =
        parts.iter().filter(|(bytes, _)| *bytes > 0).map(|(bytes, what)| format!(", {} {what}", HumanBytes(*bytes)));
    let limit = usage.limit_bytes.map(|limit| format!(" of {}", HumanBytes(limit))).unwrap_or_default();
    let (total, room) = (HumanBytes(usage.total()), HumanBytes(usage.for_jobs_bytes));
    format!("{total}{limit} used{}; {room} for the files of jobs", parts.collect::<String>())
}

fn state(status: &Status) -> String {
    let connection = if status.connected { "connected" } else { "not connected" };
    let jobs = if status.takes_jobs { "takes jobs" } else { "takes no jobs" };
    format!("{connection}, {jobs}; started {} ago", duration(status.uptime_secs))
}

fn causes(status: &Status) -> Vec<String> {
    if status.causes.is_empty() && status.running.is_empty() {
        return vec!["no cause is known, so probably no job for this worker is waiting".to_owned()];
    }
    status.causes.iter().map(|cause| format!("{}: {}", words(&cause.code), cause.detail)).collect()
}

fn running(status: &Status) -> Vec<String> {
    let mut lines = vec![format!("{} of {}", status.running.len(), counted(status.slots, "slot"))];
    for job in status.running.iter().take(ITEMS_MAX) {
        let limit = if job.metered { "up to " } else { "" };
        let unsettled = if job.settled || status.market.is_unit { "" } else { ", unsettled" };
        let price = status.market.show(job.price);
        let name = job.name.as_ref().map(|name| format!(", named {name:?}")).unwrap_or_default();
        let time = duration(job.running_secs);
        let longest = job.timeout_secs.map(|secs| format!(" of at most {}", duration(secs))).unwrap_or_default();
        let gpus = if job.gpus > 0 { format!(" on {}", counted(job.gpus as u64, "GPU")) } else { String::new() };
        lines.push(format!("{} {}{gpus}, {time}{longest}, for {limit}{price}{unsettled}{name}", job.id, job.r#type));
    }
    lines
}

pub(super) fn describe_save(save: &KeptSave) -> String {
    let name = save.name.as_ref().map(|name| format!(", named {name:?}")).unwrap_or_default();
    let client = save.client.as_deref().unwrap_or("a client without a token");
    format!("{}{name}, of {client}: {}", save.job, HumanBytes(save.bytes))
}

fn kept_saves(status: &Status) -> Vec<String> {
    let line = |save: &KeptSave| {
        let cause = if save.cause.is_empty() { "it is on its way" } else { &save.cause };
        format!("{}; {cause}", describe_save(save))
    };
    let advice = "only this worker has them; `ciro-worker remove-save JOB` deletes one";
    let lines = status.kept_saves.iter().take(ITEMS_MAX).map(line);
    lines.chain((!status.kept_saves.is_empty()).then(|| advice.to_owned())).collect()
}

fn connection(open: &SshConnection) -> String {
    let client = open.client.as_deref().unwrap_or("a client without a token");
    format!("{client} is in job {}, connected {} ago", open.job, duration(open.open_secs))
}

fn kept(process: &KeptProcess) -> String {
    let client = process.client.as_ref().map(|name| format!(" of {name}")).unwrap_or_default();
    let (idle, jobs) = (duration(process.idle_secs), counted(process.jobs, "job"));
    let gpu = if process.has_gpu { " and a GPU" } else { "" };
    format!("{}{client}, idle for {idle} after {jobs}, with {} MiB{gpu}", process.r#type, process.memory_mb)
}

fn reputation(status: &Status) -> Option<String> {
    let mut text = format!("{} of 1000{}", status.reputation?, if status.trusted { ", trusted" } else { "" });
    let newest = status.reputation_changes.iter().rev().take(CHANGES_MAX);
    let changes: Vec<_> = newest.map(|change| format!("{} {}", change.times, words(&change.fact))).collect();
    if !changes.is_empty() {
        text += &format!("; latest changes: {}", changes.join(", "));
    }
    Some(text)
}

fn rejected(status: &Status) -> Option<String> {
    let (results, bids) = (counted(status.rejected.results, "result"), status.market.show(status.rejected.bids));
    (status.rejected.results > 0).then(|| {
        format!("{results} with bids of {bids} did not pass a check since the start; see limits.refuse_checked")
    })
}

fn earnings(status: &Status) -> Vec<String> {
    let Some(Earnings { held, owed, parked, paid, unsettled, by_hand, last_payment, next_payout }) = status.earnings
    else {
        return vec!["no coordinator reports them now".to_owned()];
    };
    let has_other_pay = by_hand.is_none() || [paid, owed, held].iter().any(|amount| amount.0 > 0);
    let unpaid =
        Price(by_hand.map_or(unsettled.0, |it| unsettled.0.saturating_sub(it.owed.0).saturating_sub(it.paid.0)));
    let [paid, owed, held] = [paid, owed, held].map(|amount| status.market.show(amount));
    let mut lines = Vec::from_iter(by_hand.map(|amounts| paid_by_hand(&status.market, amounts)));
    lines.extend(has_other_pay.then(|| format!("{paid} paid, {owed} owed, {held} held for checks")));
    let others = [
        (parked, "of the owed amount is parked: ask the operator"),
        (unpaid, "for unsettled jobs, which the cluster does not pay"),
    ];
    lines.extend(
        others
            .iter()
            .filter(|(amount, _)| amount.0 > 0)
            .map(|(amount, what)| format!("{} {what}", status.market.show(*amount))),
    );
    lines.extend(next_payout.map(|next| payout(status, next)));
    lines.extend(last_payment.map(|hash| format!("last payment {hash}")));
    lines
}

fn paid_by_hand(market: &Market, ByHand { owed, paid }: ByHand) -> String {
    format!(
        "for jobs paid from credit, the operator owes {} and has paid {} by hand",
        market.show(owed),
        market.show(paid)
    )
}

fn payout(status: &Status, NextPayout { owed, min_payout, in_secs }: NextPayout) -> String {
    let least = status.market.show(min_payout);
    let when = match in_secs {
        Some(0) => "is being paid".to_owned(),
        Some(secs) if owed >= min_payout => format!("is paid in {}", duration(secs)),
        Some(secs) => format!("is paid at {least}, or else in {}", duration(secs)),
        None => format!("is paid at {least}, or weekly from a tenth of that"),
    };
    format!("{} for your address, after the fee, {when}", status.market.show(owed))
}

fn counts(jobs: &JobCounts) -> Vec<String> {
    let all = format!("{} seen, {} bid for, {} won", jobs.seen, jobs.bid, jobs.won);
    [Some(all), by_reason("skipped", &jobs.skipped), by_reason("lost", &jobs.lost)].into_iter().flatten().collect()
}

fn by_reason(what: &str, counts: &BTreeMap<String, u64>) -> Option<String> {
    let reasons: Vec<String> = counts.iter().map(|(code, count)| format!("{count} {}", words(code))).collect();
    (!reasons.is_empty()).then(|| format!("{} {what}: {}", counts.values().sum::<u64>(), reasons.join(", ")))
}

fn words(code: &str) -> String {
    code.replace('_', " ")
}
