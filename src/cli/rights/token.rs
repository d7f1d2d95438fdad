//! `token …`: create, list, rotate, renew and revoke tokens.

use ciro_base::text_input::parse_duration;
use ciro_bodies::access::TokenBody;
use serde_json::{Value, json};

use crate::Remote;
use crate::cluster::members::{rows, seconds};
use crate::connection::client::{Call, Client, fresh, segment};
use crate::connection::node_url;
use crate::connection::typed::Typed;
use crate::error::{Failure, Kind, printable};
use crate::terminal::output;
use crate::terminal::output::say;
use crate::terminal::suggested::Suggested;

const RIGHTS: &[&str] = &["metrics", "read", "operate", "admin", "submit", "spend"];

const COLUMNS: &[(&str, &str)] = &[
    ("id", "id"),
    ("name", "name"),
    ("state", "state"),
    ("rights", "rights"),
    ("client", "client"),
    ("expires", "expires_at"),
];

const CREATE_HELP: &str = "\
Rights: metrics, read, operate and admin each include those before it. submit lets a client's program \
submit jobs, and see and cancel its own; spend lets the cluster pay for their settlement. admin includes all.

Examples:
  ciro-coordinator --local token create --name ops --can admin > ops.token
  ciro-coordinator token create --name shop --can submit --expires 90d";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a token. Standard output gets only the token, which is not shown again
    Create(Box<CreateArgs>),
    /// List tokens, without their secrets; expired and revoked ones are listed for 30 days
    List,
    /// Show a token, without its secret
    #[command(name = "get")]
    Show {
        /// The token's id, as shown by `token list`
        id: String,
    },
    /// Give a token a new secret, with the same end. Standard output gets only the new token, which is not shown again
    Rotate {
        /// The token's id, as shown by `token list`
        id: String,
        /// How long the old secret stays valid: a number and s, m, h or d
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = overlap)]
        grace: u64,
    },
    /// Extend a token, also an expired one. It keeps its secret and its terms
    Renew {
        /// The token's id, as shown by `token list`
        id: String,
        /// How long it is valid from now on: a number and s, m, h or d, or never. By default a year. A later end stays
        #[arg(long, value_name = "DURATION", value_parser = validity)]
        expires: Option<u64>,
    },
    /// Revoke a token: within a second, no node accepts it any more
    Revoke {
        /// The token's id, as shown by `token list`
        id: String,
        /// Also if it is the last token with the right admin
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
#[command(after_help = CREATE_HELP)]
pub struct CreateArgs {
    /// Who will use the token; for lists and the audit
    #[arg(long)]
    name: String,
    /// The token's rights; separate several by commas
    #[arg(long, value_name = "RIGHTS", required = true, value_delimiter = ',', value_parser = Suggested(RIGHTS))]
    can: Vec<String>,
    /// The client that the token's jobs belong to. Tokens of one client see each other's jobs. By default the name
    #[arg(long)]
    client: Option<String>,
    /// On-chain accounts that jobs may name as their payer, separated by commas; any: all
    #[arg(long, value_name = "ACCOUNTS", value_delimiter = ',')]
    charge: Vec<String>,
    /// How long the token is valid: a number and s, m, h or d, or never. By default a year
    #[arg(long, value_name = "DURATION", value_parser = validity)]
    expires: Option<u64>,
    /// Most requests per second on each node. By default there is no limit
    #[arg(long, value_name = "NUMBER")]
    rate: Option<u32>,
    /// All jobs of the token run only on trusted workers
    #[arg(long)]
    only_trusted: bool,
    #[command(flatten)]
    budget: super::budget::Args,
}

/// Parses a duration to seconds. 0 stands for `never`.
fn validity(text: &str) -> Result<u64, String> {
    if text == "never" { Ok(0) } else { seconds(text).map_err(|wrong| format!("{wrong}, or never")) }
}

/// Parses a duration to seconds. With 0, the old secret ends at once.
fn overlap(text: &str) -> Result<u64, String> {
    parse_duration(text, 1_000).ok_or_else(|| "expected a number and s, m, h or d, e.g. 24h or 0s".to_owned())
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    let client = remote.client()?;
    let path = |id: &str| format!("/tokens/{}", segment(id_of(id)));
    match command {
        Command::Create(args) => create(&args, &client, remote).await,
        Command::List => rows(&client, &fresh("/tokens"), "tokens", COLUMNS, remote).await,
        Command::Show { id } => show(&client, id_of(&id), remote).await,
        Command::Rotate { id, grace } => {
            let call = Call::post(format!("{}/rotate", path(&id))).body(json!({ "grace_secs": grace }));
            issue(&client, &call, remote).await
        }
        Command::Renew { id, expires } => {
            let call = Call::post(format!("{}/renew", path(&id))).body(json!({ "ttl_secs": expires })).idempotent();
            let token = client.call(&call).await?.body;
            if remote.json { output::json(&token) } else { output::line(&described(&Typed::of(token)?.body)) }
        }
        Command::Revoke { id, force } => {
            let call = Call::delete(path(&id));
            let revoked = client.call(&call.query_if("force", force.then_some(true))).await;
            revoked.map(drop).map_err(|failure| match failure.has_code("invalid_id") {
                true => {
                    failure.hint("`token list` has the ids, and `uninvite NAME` ends all tokens and lines of a person")
                }
                false => failure,
            })
        }
    }
}

async fn create(args: &CreateArgs, client: &Client, remote: &Remote) -> Result<(), Failure> {
    let owner = args.client.as_deref().unwrap_or(&args.name);
    // An administrator decides about all money, and must get a token also after the last one was lost.
    let is_for_jobs = args.can.iter().any(|right| right == "submit");
    let budget = args.budget.decide(owner, is_for_jobs, client).await?;
    let body = json!({
        "name": args.name, "rights": args.can, "client": args.client, "accounts": args.charge,
        "rate": args.rate, "ttl_secs": args.expires, "only_trusted": args.only_trusted,
        "prepaid": budget.is_some(), "max_price": budget.as_ref().and_then(|budget| budget.max_price),
    });
    issue(client, &Call::post("/tokens").body(body), remote).await?;
    match budget {
        Some(budget) => budget.give_credit(owner, client).await,
        None => Ok(()),
    }
}

/// The id in a whole token, in case somebody names that instead. Its secret must not get into a URL, because nodes log
/// those.
fn id_of(text: &str) -> &str {
    text.strip_prefix("ciro_t_").map_or(text, |rest| rest.split('_').next().unwrap_or(rest))
}

/// Requests a new secret, and prints it.
async fn issue(client: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(call).await?.body;
    if remote.json {
        return output::json(&answer);
    }
    output::line(answer["secret"].as_str().unwrap_or_default())?;
    // The secret is printed, so nothing may fail any more.
    if let Ok(token) = ciro_bodies::read(&answer["token"]) {
        say(&described(&token));
    }
    say("The token is not shown again. Keep it in a file that only its user can read, and name that file with \
         --token-file or CIRO_TOKEN_FILE.");
    if let Some(url) = answer["urls"][0].as_str() {
        say(&format!("Or paste it into: ciro-coordinator login {}", printable(url)));
        warn_of_loopback(&answer["urls"]);
    }
    Ok(())
}

/// Warns if these URLs of nodes work only on the nodes' own machine.
fn warn_of_loopback(urls: &Value) {
    let is_loopback = |url: &str| node_url::parse(url).is_ok_and(|url| node_url::is_loopback(&url));
    if texts(urls).all(is_loopback) {
        say("warning: the API listens only on loopback. For clients on other machines, set api.bind = \
             \"0.0.0.0:8080\" in the node's configuration, and restart it");
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn described(TokenBody { id, name, rights, expires_at, .. }: &TokenBody) -> String {
    let end = expires_at.as_deref().unwrap_or("never");
    printable(&format!("Token {id} for {name}. Rights: {}. Expires: {end}.", rights.join(", ")))
}

pub(crate) async fn tokens(client: &Client) -> Result<Vec<Typed<TokenBody>>, Failure> {
    Typed::all(client.call(&fresh("/tokens")).await?.body["tokens"].as_array().cloned().unwrap_or_default())
}

async fn show(client: &Client, id: &str, remote: &Remote) -> Result<(), Failure> {
    let found = tokens(client).await?.into_iter().find(|token| token.id == id);
    let unknown = || Failure::new(Kind::Refused, format!("there is no token {id:?}"));
    let token = found.ok_or_else(|| unknown().hint("`token list` shows the ids"))?;
    if remote.json { output::json(&token.raw) } else { output::thing(&token.raw) }
}

#[cfg(test)]
mod tests {
    use ciro_domain::access::Right;

    use super::*;

    #[test]
    fn every_right_is_suggested() {
        assert_eq!(Right::ALL.map(Right::as_str), RIGHTS);
    }

    #[test]
    fn a_token_may_last_for_ever_and_an_old_secret_may_end_at_once() {
        assert_eq!(["90d", "never"].map(|text| validity(text).unwrap()), [7_776_000, 0]);
        assert_eq!(["24h", "0s"].map(|text| overlap(text).unwrap()), [86_400, 0]);
        assert!(validity("0d").is_err() && validity("Never?").is_err() && overlap("1").is_err());
    }

    #[test]
    fn a_new_token_is_described_without_its_secret() {
        let token = json!({"id": "7Hx", "name": "ci", "rights": ["submit", "read"], "expires_at": null});
        assert_eq!(
            described(&Typed::of(token).unwrap().body),
            "Token 7Hx for ci. Rights: submit, read. Expires: never."
        );
    }
}
