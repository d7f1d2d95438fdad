//! `login` and `logout`: store the URLs of a cluster's nodes and a token for them, and remove them.
//!
//! No secret is sent before the node has proved its identity, or has said that it takes tokens over plain HTTP.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use ciro_base::files;
use ciro_base::secret::Secret;
use ciro_bodies::access::Me;
use ciro_domain::Digest;
use ciro_domain::access::{Invitation, NodeAddresses, TokenId, TokenSecret};
use serde_json::json;

use super::client::Call;
use super::credential::{Credential, tidy};
use super::login_file::{self, Login, own_file};
use super::{advice, known_members, node_url};
use crate::error::printable;
use crate::error::{Failure, Kind, cannot};
use crate::rights::invite;
use crate::terminal::output::say;
use crate::terminal::{output, typed};
use crate::{DEFAULT_NODE, Remote};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The line that `invite` printed, or a message with it; - reads it from standard input. Or the URLs of nodes, with commas between them;
    /// by default those of --node, or of the last login
    #[arg(value_name = "INVITATION|URL")]
    url: Option<String>,
    /// File with the line that `invite` printed
    #[arg(long, value_name = "FILE", conflicts_with = "url")]
    invitation_file: Option<PathBuf>,
}

pub async fn login(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let path = own_file()?;
    let typed = args.url.as_deref();
    let login = if args.invitation_file.is_some() || typed.is_some_and(|text| text == "-" || Invitation::is_in(text)) {
        exchange(&invite::read(typed, args.invitation_file.as_deref())?, remote, &path).await?
    } else {
        let urls = addresses(args, remote, &path)?;
        if typed.is_some() && path.exists() && io::stdin().is_terminal() {
            say("To keep your token at a cluster's new address, use `ciro-coordinator move` instead.");
        }
        match typed::secret("token: ", "paste a token, or redirect standard input from the token's file")? {
            text if Invitation::is_in(&text) => exchange(&invite::read(Some(&text), None)?, remote, &path).await?,
            text => with_token(urls, &text, remote).await?,
        }
    };
    store(login, &path, remote).await
}

/// Stores a login if its nodes know its token, and learns the other members from them.
pub async fn store(login: Login, path: &Path, remote: &Remote) -> Result<(), Failure> {
    let client = remote.connect(&login.urls())?.showing(Some(Credential::of_login(&login, &[])?));
    let caller: Me = client.read(&Call::get("/access/me")).await?.body;
    // As long as no token is required, a node also answers callers with a wrong one.
    if caller.token.is_none() {
        let message = format!("{} does not know this token", login.url);
        return Err(Failure::new(Kind::Refused, message).hint("`ciro-coordinator token create` makes one"));
    }
    // The members that an earlier login has learned may be those before a restore.
    remove(&known_members::file(path))?;
    login.write(path).map_err(|error| cannot("write", path, &error))?;
    let login = login.with_members(path);
    // If this fails, the next command learns them.
    drop(client.following(login.follower()).call(&Call::get("/access/me")).await);
    let (name, rights) = (output::or_dash(caller.name.as_deref()), printable(&caller.rights.join(", ")));
    say(&format!("logged in to {} as {name}, with these rights: {rights}", login.url));
    Ok(())
}

/// The nodes to log in to.
fn addresses(args: &Args, remote: &Remote, path: &Path) -> Result<Vec<String>, Failure> {
    let typed = args.url.as_deref().map(|urls| urls.split(',').map(|url| url.trim().to_owned()).collect());
    let named = Some(typed.unwrap_or_else(|| remote.named())).filter(|named| !named.is_empty());
    // A damaged file is about to be replaced.
    let last = || Login::read(path).ok().flatten().map(|login| login.urls());
    let urls = named.or_else(last).unwrap_or_else(|| vec![DEFAULT_NODE.to_owned()]);
    urls.iter().map(|url| Ok(node_url::without_credentials(&node_url::parse(url)?))).collect()
}

async fn with_token(urls: Vec<String>, text: &str, remote: &Remote) -> Result<Login, Failure> {
    let token = tidy(text).parse::<TokenSecret>().map_err(Failure::usage)?;
    check_plain_http(&urls, remote).await?;
    Ok(Login::new(urls, Secret::new(token.to_string())))
}

/// Sends a worthless token to each node on another machine that is named with `http://`.
async fn check_plain_http(urls: &[String], remote: &Remote) -> Result<(), Failure> {
    let worthless = TokenSecret { id: TokenId([0; 8]), secret: [0; 32] }.to_string();
    for text in urls {
        let url = node_url::parse(text)?;
        if url.scheme() == "https" || node_url::is_loopback(&url) {
            continue;
        }
        let client = remote.connect(std::slice::from_ref(text))?.showing(Credential::given(None, Some(&worthless))?);
        let refused = |why: &str| Failure::new(Kind::Refused, format!("{text} {why}, so the token was not sent"));
        match client.call(&Call::get("/access/me")).await {
            Ok(answer) if answer.body["required"].is_boolean() => {}
            Err(failure) if failure.has_code("token_unknown") => {}
            Err(failure) if failure.has_code("plain_http") => {
                return Err(refused("takes no tokens over plain HTTP").hint(advice::with_peer_id(&url)));
            }
            Err(failure) if failure.kind == Kind::Unreachable => return Err(failure),
            _ => return Err(refused("does not answer as a node does").hint(advice::unreachable(&url))),
        }
        say(&format!("warning: {text} is plain HTTP, so others on the network can read the token"));
    }
    Ok(())
}

/// Gets the invitation's token. The account's key makes this safe to repeat, also after a crash.
async fn exchange(invitation: &Invitation, remote: &Remote, path: &Path) -> Result<Login, Failure> {
    let secret = invitation.client.ok_or_else(|| {
        Failure::usage("this invitation is only for a worker")
            .hint("use it with `ciro-worker join`, or ask for another")
    })?;
    let mut urls: Vec<String> = invitation.nodes.iter().flat_map(NodeAddresses::urls).collect();
    let client = remote.connect(&urls)?;
    let own = login_file::key(path).map_err(|error| cannot("write in", files::parent(path), &error))?;
    let key = Digest::of(&[own.as_slice(), &secret.0].concat());
    let body = json!({ "secret": hex::encode(secret.0), "key": hex::encode(key.0) });
    let answer = client.call(&Call::post("/access/login").body(body).idempotent()).await?;
    urls.rotate_left(client.nodes().position(|node| node == answer.node).unwrap_or(0));
    Ok(Login::new(urls, Secret::new(output::cell(&answer.body["token"]))))
}

pub fn logout() -> Result<(), Failure> {
    let path = own_file()?;
    [login_file::key_file(&path), known_members::file(&path), path].iter().try_for_each(|file| remove(file))
}

fn remove(file: &Path) -> Result<(), Failure> {
    files::remove(file).map_err(|error| cannot("remove", file, &error))
}
