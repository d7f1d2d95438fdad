//! `access …`: whether calls need a token, and what jobs from Kafka may do.

use ciro_bodies::access::Me;
use serde_json::{Value, json};

use crate::Remote;
use crate::cluster::members::seconds;
use crate::connection::client::{Call, Client, fresh};
use crate::connection::typed::Typed;
use crate::error::printable;
use crate::error::{Failure, Kind};
use crate::terminal::output;
use crate::terminal::output::say;

const FIRST_TOKEN: &str =
    "create one on a node's machine: ciro-coordinator --local token create --name ops --can admin > ops.token";

const WAY_BACK: &str = "To go back: `ciro-coordinator access optional`. Without a token, on a node's machine: \
                        `ciro-coordinator --local access optional`.";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Whether calls need a token, what jobs from Kafka may do, and the caller's own rights
    Status,
    /// Require a token for every call. First every --node is asked whether it knows the shown token, with the right
    /// admin
    Require {
        /// Require tokens only for this time, unless the command is repeated without --try: a number and s, m or h
        #[arg(long = "try", value_name = "TIME", value_parser = seconds)]
        trial: Option<u64>,
    },
    /// Serve calls without a token again
    Optional,
    /// Set what jobs from Kafka may do: its records do not prove who wrote them. Without options, show it
    Kafka(KafkaArgs),
}

#[derive(Debug, clap::Args)]
pub struct KafkaArgs {
    /// The cluster pays for the settlement of jobs from Kafka
    #[arg(long)]
    spend: bool,
    /// The cluster does not pay for it: these jobs name an account that does, or are not settled
    #[arg(long, conflicts_with = "spend")]
    no_spend: bool,
    /// On-chain accounts that jobs from Kafka may name as their payer, separated by commas; any: all; none: no account
    #[arg(long, value_name = "ACCOUNTS", value_delimiter = ',')]
    charge: Vec<String>,
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    match command {
        Command::Status => status(&client, remote).await,
        Command::Require { trial } => require(trial, &client, remote).await,
        Command::Optional => {
            let call = Call::post("/access").body(json!({ "required": false })).idempotent();
            show(&client.call(&call).await?.body, remote)
        }
        Command::Kafka(args) => kafka(&args, &client, remote).await,
    }
}

// ------------------------------------------------------------------ settings

async fn status(client: &Client, remote: &Remote) -> Result<(), Failure> {
    let caller = client.call(&Call::get("/access/me")).await?.body;
    let settings = match client.call(&Call::get("/access")).await {
        Ok(answer) => answer.body,
        // Only administrators may see all settings.
        Err(failure) if failure.kind == Kind::Refused => json!({ "required": caller["required"] }),
        Err(failure) => return Err(failure),
    };
    if remote.json {
        return output::json(&json!({ "access": settings, "caller": caller }));
    }
    let mut rows = rows(&settings);
    rows.push(vec!["You".to_owned(), who(&Typed::of(caller)?.body)]);
    output::table(&[], rows)
}

async fn kafka(args: &KafkaArgs, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let mut settings = client.call(&fresh("/access")).await?.body;
    let before = settings["kafka"].clone();
    if args.spend || args.no_spend {
        settings["kafka"]["spend"] = json!(args.spend);
    }
    if !args.charge.is_empty() {
        let accounts: Vec<&String> = args.charge.iter().filter(|account| *account != "none").collect();
        settings["kafka"]["accounts"] = json!(accounts);
    }
    if settings["kafka"] != before {
        let call = Call::post("/access/kafka").body(settings["kafka"].take()).idempotent();
        settings = client.call(&call).await?.body;
    }
    show(&settings, remote)
}

fn show(settings: &Value, remote: &Remote) -> Result<(), Failure> {
    if remote.json { output::json(settings) } else { output::table(&[], rows(settings)) }
}

/// The settings in words, as far as the caller may see them.
fn rows(settings: &Value) -> Vec<Vec<String>> {
    let trial = settings["trial_until"].as_str();
    let mut tokens = match (settings["required"] == true, trial) {
        (true, Some(end)) => format!("required on trial until {end}"),
        (true, None) => "required".to_owned(),
        (false, Some(end)) => format!("not required; the last trial was until {end}"),
        (false, None) => "not required".to_owned(),
    };
    if let Some(valid) = settings["tokens"].as_u64() {
        tokens += &format!("; {valid} valid");
    }
    let mut rows = vec![vec!["Tokens".to_owned(), tokens]];
    if settings["kafka"].is_object() {
        rows.push(vec!["Kafka".to_owned(), payers(&settings["kafka"])]);
    }
    rows
}

/// The payers of jobs from Kafka.
fn payers(kafka: &Value) -> String {
    let cluster = if kafka["spend"] == true { "the cluster pays for jobs" } else { "the cluster pays for no jobs" };
    let accounts = match kafka["accounts"].as_array().map(Vec::as_slice) {
        None | Some([]) => "no account".to_owned(),
        Some([any]) if any == "any" => "any account".to_owned(),
        Some(_) => output::cell(&kafka["accounts"]),
    };
    format!("{cluster}; jobs may charge {accounts}")
}

fn who(caller: &Me) -> String {
    let rights = caller.rights.join(", ");
    let Some(token) = &caller.token else { return printable(&format!("no token; rights: {rights}")) };
    let [name, client] = [&caller.name, &caller.client].map(|text| text.as_deref().unwrap_or("-"));
    let end = caller.expires_at.as_deref().unwrap_or("never expires");
    printable(&format!("token {token} for {name}, client {client}; rights: {rights}; {end}"))
}

// ------------------------------------------------------------------ requiring tokens

async fn require(trial: Option<u64>, client: &Client, remote: &Remote) -> Result<(), Failure> {
    for node in 0..client.nodes().count() {
        check_caller(client, node).await?;
    }
    let body = json!({ "required": true, "trial_secs": trial });
    let settings = client.call(&Call::post("/access").body(body).idempotent()).await?.body;
    let checked = match remote.local {
        Some(_) => Ok(()),
        None => check_switch(client).await,
    };
    show(&settings, remote)?;
    if !settings["trial_until"].is_null() {
        say("After that time, calls need no token again. To keep the requirement, repeat the command without --try.");
    }
    say(WAY_BACK);
    checked
}

/// Fails unless the node knows the caller as an administrator.
async fn check_caller(client: &Client, node: usize) -> Result<(), Failure> {
    let because = |reason: &str| format!("nothing was changed: {reason}");
    let caller = client.view(node, "/access/me").await;
    let caller = caller.map_err(|failure| Failure { message: because(&failure.message), ..failure })?;
    let caller = Typed::<Me>::of(caller)?;
    if caller.rights.iter().any(|right| right == "admin") {
        return Ok(());
    }
    let url = client.nodes().nth(node).unwrap_or_default();
    let reason = match caller.token.is_none() {
        true => format!("{url} was shown no token that it knows"),
        false => format!("{url}: the token lacks the right admin"),
    };
    Err(Failure::new(Kind::Refused, because(&reason)).hint(FIRST_TOKEN))
}

/// Calls the cluster once with and once without the token, and prints whether it was served.
async fn check_switch(client: &Client) -> Result<(), Failure> {
    let call = Call::get("/access/me");
    let with_token = client.call(&call).await;
    let without = client.without_token().call(&call).await;
    match &with_token {
        Ok(_) => say("A call with the token was served."),
        Err(failure) => say(&format!("A call with the token failed: {}", failure.message)),
    }
    match &without {
        Ok(_) => say("A call without a token was served as well."),
        Err(failure) => say(&format!("A call without a token failed: {}", failure.message)),
    }
    with_token?;
    match without {
        Err(failure) if failure.kind == Kind::Refused => Ok(()),
        Err(failure) => Err(failure),
        Ok(answer) => Err(Failure::new(Kind::Failed, format!("{} still serves calls without a token", answer.node))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_are_told_in_words() {
        let kafka = |spend: bool, accounts: &[&str]| payers(&json!({ "spend": spend, "accounts": accounts }));
        assert_eq!(kafka(true, &["any"]), "the cluster pays for jobs; jobs may charge any account");
        assert_eq!(kafka(false, &[]), "the cluster pays for no jobs; jobs may charge no account");
        assert!(kafka(false, &["0x1", "0x2"]).ends_with("charge 0x1, 0x2"));

        let tokens = |settings: Value| rows(&settings)[0][1].clone();
        assert_eq!(tokens(json!({ "required": true, "trial_until": "T" })), "required on trial until T");
        assert_eq!(tokens(json!({ "required": false, "trial_until": null, "tokens": 2 })), "not required; 2 valid");
    }

    #[test]
    fn callers_see_their_own_rights() {
        let open = json!({"token": null, "rights": ["operate", "submit"], "required": false});
        assert_eq!(who(&Typed::of(open).unwrap().body), "no token; rights: operate, submit");
        let token = json!({"token": "7Hx", "name": "ci", "client": "a", "rights": ["admin"], "expires_at": null});
        assert_eq!(who(&Typed::of(token).unwrap().body), "token 7Hx for ci, client a; rights: admin; never expires");
    }
}
