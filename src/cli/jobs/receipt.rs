//! `job receipt` and `verify`: a result that can be checked without any node.
//!
//! Everything in a receipt that can be computed or that somebody signed is checked: the issuer's signature of the
//! whole, each worker's signature of its result, each winner's signature of its bid, the costs of the bids, which
//! workers agree, and what is owed. The checks run in order, and the first that fails ends them.
//!
//! For the rest, the issuer must be trusted: that its log contains the job, what the client requested, times,
//! durations, exit codes, the hourly part of a bid, tokens and their prices, and that no better bid was left out.

mod payment;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ciro_base::text_input::decode;
use ciro_base::{operator_files, wire};
use ciro_bodies::award::AwardBody;
use ciro_bodies::receipt::{self, Issuer, Receipt, ReceiptRun, SignedReceipt};
use ciro_domain::basics::plural::{counted, counted_as};
use ciro_domain::market::auction;
use ciro_domain::{Digest, JobId, PeerId, Price, WorkerId};
use ciro_mesh as mesh;
use serde_json::{Value, json};

use super::award::{self, AwardTerms};
use crate::Remote;
use crate::connection::client::{Client, fresh, job_path};
use crate::error::{Failure, Kind, printable};
use crate::terminal::output;

/// Maximum size of a receipt in bytes. Real ones have a few thousand.
const RECEIPT_MAX: u64 = 1 << 20;

/// The supported formats. The first one does not contain price escalation.
const FORMATS: std::ops::RangeInclusive<u32> = 1..=receipt::FORMAT;

const ABOUT: &str = "\
These checks are made, in this order:
  format    the file is a receipt
  issuer    the issuing node signed the receipt
  results   each worker signed its result: job, attempt and digest of the output
  majority  more than half of the required workers have the same output, or
            most of the trusted ones
  trust     if workers were trusted or the job was checked: a trusted worker
            ran it, or its lot has passed
  awards    each award follows from the recorded bids, its price is within the
            job's offer, and the winner signed its bid
  payment   each worker whose result counts gets its bid, less the part for
            unused time if the job is metered or the bid has an hourly part,
            or for unused tokens
  input     the given input file has the digest in the receipt
  output    the given output file has the digest in the receipt

Other claims depend on the issuing node, so require a node that you trust with --issuer: that the cluster's log \
contains the job; who was trusted and what was checked; its times, exit codes, type and input; \
the other bids, that none are missing, and why better ones were rejected. \
A worker signs only its whole bid, so the hourly part of a bid, tokens and their prices are the issuer's word too. \
Transactions can be looked up on chain. Only the newest finished jobs have evidence of their awards; the output says \
if it is missing.";

#[derive(Debug, clap::Args)]
#[command(after_help = ABOUT)]
pub struct Args {
    /// A file with the output of `job receipt`; - is standard input
    #[arg(value_name = "PATH")]
    receipt: PathBuf,
    /// Check that this file is the job's input; - is standard input
    #[arg(long, value_name = "PATH")]
    input: Option<PathBuf>,
    /// Check that this file is the job's output; - is standard input
    #[arg(long, value_name = "PATH")]
    output: Option<PathBuf>,
    /// Check that the node with this peer id issued the receipt
    #[arg(long, value_name = "ID")]
    issuer: Option<PeerId>,
}

/// One check and its result.
#[derive(Debug, PartialEq, Eq)]
pub struct Check {
    name: &'static str,
    /// What was confirmed, or what is wrong.
    found: Result<String, String>,
}

/// `job receipt`: prints the receipt in JSON as the node issued it.
pub(crate) async fn fetch(client: &Client, id: &str) -> Result<(), Failure> {
    output::json(&client.call(&fresh(&format!("{}/receipt", job_path(id)))).await?.body)
}

/// `verify`: exit code 7 at the first check that fails.
pub(crate) fn verify(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let files = [Some(&args.receipt), args.input.as_ref(), args.output.as_ref()];
    if files.into_iter().flatten().filter(|path| *path == Path::new("-")).count() > 1 {
        return Err(Failure::usage("- is given twice, but standard input can be read only once"));
    }
    let text = read_receipt(&args.receipt)?;
    let mut files = vec![];
    for (name, path) in [("input", &args.input), ("output", &args.output)] {
        if let Some(path) = path {
            files.push((name, Digest::of(&read_file(path)?)));
        }
    }
    let json = decode(&text).map_err(|error| error.to_string());
    let checks = match json.and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string())) {
        Ok(shown) => check(&shown, args.issuer, &files),
        Err(error) => vec![Check { name: "format", found: Err(format!("it is not JSON: {error}")) }],
    };
    show(&checks, remote.json)?;
    match checks.iter().find_map(|check| Some((check.name, check.found.as_ref().err()?))) {
        None => Ok(()),
        Some((name, why)) => Err(Failure::new(Kind::Mismatch, format!("the receipt is not valid: {name}: {why}"))),
    }
}

fn show(checks: &[Check], as_json: bool) -> Result<(), Failure> {
    let told = |check: &Check| match &check.found {
        Ok(found) => (true, printable(found)),
        Err(why) => (false, printable(why)),
    };
    if as_json {
        let lines = checks.iter().map(|check| (check.name, told(check)));
        let lines: Vec<Value> =
            lines.map(|(name, (holds, found))| json!({ "check": name, "holds": holds, "found": found })).collect();
        let verified = checks.iter().all(|check| check.found.is_ok());
        return output::json(&json!({ "verified": verified, "checks": lines }));
    }
    for check in checks {
        let (holds, found) = told(check);
        output::line(&format!("{} {:<9} {found}", if holds { "ok   " } else { "FALSE" }, check.name))?;
    }
    Ok(())
}

fn read_receipt(path: &Path) -> Result<Vec<u8>, Failure> {
    use std::io::Read;
    let failed = |error: std::io::Error| Failure::usage(format!("read {}: {error}", path.display()));
    let mut text = vec![];
    if ciro_base::operator_files::is_stdin(path) {
        ciro_base::operator_files::stdin().map_err(failed)?.take(RECEIPT_MAX).read_to_end(&mut text).map_err(failed)?;
    } else {
        std::fs::File::open(path).map_err(failed)?.take(RECEIPT_MAX).read_to_end(&mut text).map_err(failed)?;
    }
    Ok(text)
}

fn read_file(path: &Path) -> Result<Vec<u8>, Failure> {
    operator_files::read(path).map_err(|error| Failure::usage(format!("read {}: {error}", path.display())))
}

/// Runs the checks up to the first that fails. `files` are the digests of the files that the user named.
fn check(shown: &Value, issuer: Option<PeerId>, files: &[(&'static str, Digest)]) -> Vec<Check> {
    let SignedReceipt { receipt, issuer: signer } = &match ciro_bodies::read(shown) {
        Ok(signed) => signed,
        Err(error) => return vec![Check { name: "format", found: Err(format!("{}: {error}", no_receipt())) }],
    };
    let mut checks = vec![];
    run_check(&mut checks, "format", || format(receipt));
    run_check(&mut checks, "issuer", || issued(&shown["receipt"], signer, issuer));
    if award_without_result(receipt).is_none() {
        run_check(&mut checks, "results", || results(receipt));
        run_check(&mut checks, "majority", || majority(receipt));
        if receipt.check.is_some() || trusted_votes(receipt).0 > 0 {
            run_check(&mut checks, "trust", || trust(receipt));
        }
    }
    run_check(&mut checks, "awards", || awards(receipt));
    run_check(&mut checks, "payment", || payment::payment(receipt));
    for (name, digest) in files {
        run_check(&mut checks, name, || file(receipt, name, *digest));
    }
    checks
}

/// Runs a check only if all earlier ones succeeded.
fn run_check(checks: &mut Vec<Check>, name: &'static str, check: impl FnOnce() -> Result<String, String>) {
    if checks.iter().all(|check| check.found.is_ok()) {
        checks.push(Check { name, found: check() });
    }
}

fn no_receipt() -> String {
    format!("it is not a receipt of format {} to {}", FORMATS.start(), FORMATS.end())
}

fn format(receipt: &Receipt) -> Result<String, String> {
    if !FORMATS.contains(&receipt.format) {
        return Err(no_receipt());
    }
    let job: JobId = stated(&receipt.job_id, "job_id")?;
    let kind = Some(&receipt.r#type).filter(|kind| !kind.is_empty()).ok_or("it has no type")?;
    if let Some(metered) = receipt.metered.as_ref().filter(|metered| metered.award.is_some()) {
        if runs(receipt).is_ok() || stated::<Digest>(&receipt.output_sha256, "output_sha256")? != Digest::default() {
            return Err("it names an output, although the job ended without a result".to_owned());
        }
        return Ok(format!("job {job} of type {kind} has no result: it ended with {:?}", metered.end));
    }
    Ok(format!("job {job} of type {kind}, {}", counted(runs(receipt)?.len(), "result")))
}

/// `signed` is the receipt with all its fields, also those that this build does not know.
fn issued(signed: &Value, signer: &Issuer, wanted: Option<PeerId>) -> Result<String, String> {
    let issuer: PeerId = stated(&signer.node_id, "node_id")?;
    let signature = bytes(&signer.signature).ok_or("it has no signature")?;
    if !mesh::verify(issuer, &receipt::statement(signed), &signature) {
        return Err(format!("node {issuer} did not sign this"));
    }
    match wanted {
        Some(wanted) if wanted != issuer => Err(format!("node {issuer} issued it, not {wanted}")),
        Some(_) => Ok(format!("signed by node {issuer}, as required by --issuer")),
        None => Ok(format!("signed by node {issuer}; to require a node that you trust, use --issuer")),
    }
}

fn results(receipt: &Receipt) -> Result<String, String> {
    let job: JobId = stated(&receipt.job_id, "job_id")?;
    for run in runs(receipt)? {
        let (worker, attempt): (WorkerId, _) = (stated(&run.worker_id, "worker_id")?, run.attempt);
        let digest: Digest = stated(&run.output_sha256, "output_sha256")?;
        if bytes(&run.worker_public_key).as_deref() != Some(&worker.0) {
            return Err(format!("the key given for worker {worker} does not match its id"));
        }
        let signature = bytes(&run.signature).ok_or("a result has no signature")?;
        if !mesh::verify(worker, &wire::signed_result(job, attempt, &digest), &signature) {
            return Err(format!("worker {worker} did not sign {digest} for attempt {attempt}"));
        }
    }
    Ok("each result is signed by its worker for this job and attempt".to_owned())
}

fn majority(receipt: &Receipt) -> Result<String, String> {
    let asked = usize::from(Some(receipt.redundancy).filter(|asked| *asked > 0).ok_or("it has no redundancy")?);
    let accepted: Digest = stated(&receipt.output_sha256, "output_sha256")?;
    let (mut workers, mut numbers, mut agreeing) = (BTreeSet::new(), BTreeSet::new(), 0);
    for run in runs(receipt)? {
        let attempt = run.attempt;
        if !workers.insert(stated::<WorkerId>(&run.worker_id, "worker_id")?) || !numbers.insert(attempt) {
            return Err("a worker or an attempt occurs twice".to_owned());
        }
        let agrees = stated::<Digest>(&run.output_sha256, "output_sha256")? == accepted;
        if run.counts != agrees {
            return Err(format!("attempt {attempt} is counted wrongly: `counts` contradicts the digest of its output"));
        }
        if agrees && run.output_size != receipt.output_size {
            return Err(format!("attempt {attempt} has the accepted digest but another size"));
        }
        agreeing += usize::from(agrees);
    }
    if workers.len() > asked || numbers.last().is_some_and(|last| *last > receipt.attempts) {
        return Err("there are more results than runs".to_owned());
    }
    let needed = asked / 2 + 1;
    let (confirming, trusted) = trusted_votes(receipt);
    if agreeing < needed && confirming * 2 > trusted {
        return Ok(format!("{confirming} of {trusted} trusted workers overrule the others with {accepted}"));
    }
    if agreeing < needed {
        return Err(format!("{agreeing} of {asked} workers agree, but {needed} are required"));
    }
    Ok(format!("{agreeing} of {} on {accepted}", counted_as(asked, "worker agrees", "workers agree")))
}

/// The results of trusted workers: how many count, and how many there are.
fn trusted_votes(receipt: &Receipt) -> (usize, usize) {
    let trusted = receipt.runs.iter().filter(|run| run.trusted);
    (trusted.clone().filter(|run| run.counts).count(), trusted.count())
}

fn trust(receipt: &Receipt) -> Result<String, String> {
    if receipt.rests_on_strangers == Some(true) {
        return Ok(
            "the result is not trusted: a trusted worker computed it from a stranger's checkpoint or output".to_owned()
        );
    } else if trusted_votes(receipt).0 > 0 {
        return Ok("the issuer says that a trusted worker delivered the result".to_owned());
    }
    let lot = receipt.check.as_ref().filter(|check| check.state == "passed").and_then(|check| check.lot.as_ref());
    let lot = lot.filter(|lot| !lot.checkers.is_empty() && (1..=lot.results).contains(&lot.sample));
    let lot = lot.ok_or("the job asked for a check, but this result of a stranger has passed none")?;
    let (id, sample, cost): (_, _, Price) = (lot.id, lot.sample, stated(&lot.cost, "cost")?);
    let this = if lot.check.is_none() { "not this one" } else { "also this one" };
    let checkers = counted(lot.checkers.len(), "trusted worker");
    let results = counted(lot.results, "result");
    Ok(format!(
        "the issuer says that {checkers} confirmed {sample} of the {results} of lot {id}, {this}, for a price of {cost}"
    ))
}

fn awards(receipt: &Receipt) -> Result<String, String> {
    let job: JobId = stated(&receipt.job_id, "job_id")?;
    let weights = award::weights(&receipt.policy, receipt.weights.as_ref()).ok_or("it has no valid policy")?;
    let most = max_price(receipt)?;
    let (mut judged, mut gone, mut passed_over) = (0, 0, 0);
    for shown in listed_awards(receipt)? {
        let max_price = award::ceiling(most, receipt.price_escalation.as_ref(), &receipt.queued_at, shown);
        let (attempt, max_price) = (shown.attempt, max_price.ok_or("it has no valid price_escalation or times")?);
        let deal = AwardTerms { job, max_price, weights };
        if shown.evidence.is_none() {
            let price: Price = stated(&shown.price, "price")?;
            if max_price.is_some_and(|most| price > most) {
                return Err(format!("the price of attempt {attempt} is above the job's offer"));
            }
            gone += 1;
            continue;
        }
        let evidence = award::judge(&deal, shown).map_err(|why| format!("attempt {attempt}: {why}"))?;
        passed_over += auction::passed_over(&evidence).count();
        judged += 1;
    }
    let better = match passed_over {
        0 => String::new(),
        count => format!("; that {count} better bids were rejected for good reasons cannot be verified"),
    };
    let kept = if gone == 0 {
        String::new()
    } else {
        format!("; {gone} cannot be verified, because their evidence is no longer stored")
    };
    Ok(format!("{judged} awards follow from the recorded bids, and the winners signed theirs{better}{kept}"))
}

fn listed_awards(receipt: &Receipt) -> Result<Vec<&AwardBody>, String> {
    if let Some(award) = award_without_result(receipt) {
        return Ok(vec![award]);
    }
    let runs = runs(receipt)?;
    if runs.iter().any(|run| run.award.worker_id != run.worker_id || run.award.attempt != run.attempt) {
        return Err("an award belongs to another run".to_owned());
    }
    Ok(runs.iter().map(|run| &run.award).collect())
}

/// The award of a metered job that was cancelled or failed.
fn award_without_result(receipt: &Receipt) -> Option<&AwardBody> {
    receipt.metered.as_ref()?.award.as_ref()
}

fn file(receipt: &Receipt, name: &str, found: Digest) -> Result<String, String> {
    let shown = if name == "input" { &receipt.input_sha256 } else { &receipt.output_sha256 };
    let wanted: Digest = stated(shown, &format!("{name}_sha256"))?;
    if found == wanted {
        Ok(format!("the file is the job's {name}"))
    } else {
        Err(format!("the file has another digest: {found}"))
    }
}

fn runs(receipt: &Receipt) -> Result<&[ReceiptRun], String> {
    if receipt.runs.is_empty() { Err("it has no results".to_owned()) } else { Ok(&receipt.runs) }
}

fn max_price(receipt: &Receipt) -> Result<Option<Price>, String> {
    receipt.max_price.as_ref().map(|most| stated(most, "max_price")).transpose()
}

/// A required field, parsed. It must have exactly the form in which a node writes it.
fn stated<T: std::str::FromStr + std::fmt::Display>(text: &str, field: &str) -> Result<T, String> {
    text.parse().ok().filter(|value: &T| value.to_string() == text).ok_or_else(|| format!("it has no valid {field}"))
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok().filter(|bytes| !bytes.is_empty())
}

#[cfg(test)]
mod tests;
