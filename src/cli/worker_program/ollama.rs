//! The questions of `setup` about an Ollama that runs on this machine. Its models are sold only if the owner says so.

use std::num::NonZeroU32;

use ciro_domain::Price;
use ciro_worker::config::args::Setup;
use ciro_worker::owner::status::Market;
use ciro_worker::owner::survey;
use tokio::runtime::Runtime;
use toml::{Table, Value, toml};

use super::questions::{Draft, Interview, is_yes};
use crate::error::{Failure, printable};
use crate::terminal::output::say;

pub(super) const MODEL: &str = "model";

/// Documents and longer conversations exceed a context below this number of tokens.
const CONTEXT_SHORT: u32 = 8_192;

/// Adds the job type.
pub(super) fn add(draft: &mut Draft, runtime: &Runtime) -> Result<(), String> {
    let url = survey::ollama_url(std::env::var("OLLAMA_HOST").ok().as_deref());
    if !runtime.block_on(survey::has_ollama(&url)) {
        return Err(format!(
            "no Ollama answers at {url}: start it, or set OLLAMA_HOST. For other servers of models, see \
             docs/guides/offer-a-model.md"
        ));
    }
    draft.set("jobs", MODEL, toml! { server = { url = url } });
    Ok(())
}

/// These questions come last, so that scripts which pipe the other answers get their defaults.
pub(super) fn ask(
    interview: &mut Interview,
    flags: &Setup,
    market: &Market,
    skips_money: bool,
    runtime: &Runtime,
) -> Result<(), Failure> {
    if server(&mut interview.draft).is_none() && !ask_to_sell(interview, flags, runtime)? {
        let has_flags = [&flags.per_million_in, &flags.per_million_out, &flags.parallel].iter().any(|it| it.is_some());
        return match has_flags {
            true => Err(Failure::usage("prices for tokens and --parallel need --run model")),
            false => Ok(()),
        };
    }
    describe_models(&interview.draft, runtime)?;
    interview.skipping(skips_money, |interview| ask_prices(interview, flags, market))?;
    say(
        "Ollama answers one request at a time, unless it has OLLAMA_NUM_PARALLEL. The worker runs no more jobs of any type.",
    );
    interview.ask("Requests at a time", ("--parallel", &flags.parallel), "1", |draft, answer| {
        let parallel = answer.parse::<NonZeroU32>().map_err(|_| "expected a whole number, 1 or more")?;
        set(draft, "parallel", parallel.get().into());
        Ok(())
    })
}

fn ask_to_sell(interview: &mut Interview, flags: &Setup, runtime: &Runtime) -> Result<bool, Failure> {
    if flags.run.is_some() || add(&mut interview.draft.clone(), runtime).is_err() {
        return Ok(false);
    }
    say("Ollama runs on this machine. With `--run model`, the worker sells the answers of its models.");
    interview.ask("Sell them?", ("Ollama", &None), "no", |draft, answer| match is_yes(answer)? {
        true => add(draft, runtime).map(|()| true),
        false => Ok(false),
    })
}

fn describe_models(draft: &Draft, runtime: &Runtime) -> Result<(), Failure> {
    let settings = draft.check().map_err(Failure::usage)?;
    say("Loading a model, to find its context…");
    let mut offers = runtime.block_on(survey::models(&settings)).map_err(|why| Failure::usage(printable(&why)))?;
    offers.retain(|offer| offer.name == offer.server_name);
    for offer in &offers {
        let context = match offer.context_length {
            0 => "Ollama cannot load it".to_owned(),
            tokens => format!("a context of {tokens} tokens"),
        };
        say(&format!("  {}: {context}", printable(&offer.name)));
    }
    if offers.iter().any(|offer| (1..CONTEXT_SHORT).contains(&offer.context_length)) {
        say(&format!(
            "warning: a context below {CONTEXT_SHORT} tokens is short, and longer prompts go to other workers. Start \
             Ollama with OLLAMA_CONTEXT_LENGTH=16384 if its memory allows that."
        ));
    }
    Ok(())
}

/// If both are 0, a request pays the worker's other prices.
fn ask_prices(interview: &mut Interview, flags: &Setup, market: &Market) -> Result<(), Failure> {
    let flag = ("--per-million-in", &flags.per_million_in);
    let input = interview.ask_price("Price of a million tokens in", flag, Ok(Price(0)), market, |draft, amount| {
        set(draft, "prices", toml! { "*" = { input = amount, output = "0" } }.into());
    })?;
    let flag = ("--per-million-out", &flags.per_million_out);
    let output = interview.ask_price("Price of a million tokens out", flag, Ok(input), market, |draft, amount| {
        let prices = server(draft).and_then(|server| server.get_mut("prices")?.get_mut("*")?.get_mut("output"));
        prices.into_iter().for_each(|output| *output = amount.clone().into());
    })?;
    if let Some(server) = server(&mut interview.draft).filter(|_| input.0 == 0 && output.0 == 0) {
        server.remove("prices");
    }
    Ok(())
}

fn server(draft: &mut Draft) -> Option<&mut Table> {
    draft.0.get_mut("jobs")?.get_mut(MODEL)?.get_mut("server")?.as_table_mut()
}

fn set(draft: &mut Draft, key: &str, value: Value) {
    if let Some(server) = server(draft) {
        server.insert(key.to_owned(), value);
    }
}
