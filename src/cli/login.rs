//! `login` and `logout`: store a node's URL and a token for that node, and remove them.

use std::path::Path;

use ciro_base::files;
use ciro_base::secret::Secret;
use ciro_domain::access::TokenSecret;

use super::client::Call;
use super::credential::{Credential, tidy};
use super::error::{Failure, Kind, cannot};
use super::login_file::{Login, own_file};
use super::output::say;
use super::{DEFAULT_NODE, Remote, node_url, output, typed};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// URL of the node; by default that of --node, or of the last login
    url: Option<String>,
}

/// Asks for a token, and stores it if the node knows it.
pub async fn login(args: &Args, remote: &Remote) -> Result<(), Failure> {
    let path = own_file()?;
    let url = node_url::without_credentials(&node_url::parse(&address(args, remote, &path)?)?);
    let text = typed::secret("token: ", "paste a token, or redirect standard input from the token's file")?;
    let token = tidy(&text).parse::<TokenSecret>().map_err(Failure::usage)?;
    let login = Login { url, token: Secret::new(token.to_string()) };
    let client = remote.connect(std::slice::from_ref(&login.url))?;
    let client = client.showing(Some(Credential::of_login(&login)?));
    let caller = client.call(&Call::get("/access/me")).await?.body;
    // As long as no token is required, a node also answers callers with a wrong one.
    if caller["token"].is_null() {
        let message = format!("{} does not know this token", login.url);
        return Err(Failure::new(Kind::Refused, message).hint("`ciro-coordinator token create` makes one"));
    }
    login.write(&path).map_err(|error| cannot("write", &path, &error))?;
    let (name, rights) = (output::cell(&caller["name"]), output::cell(&caller["rights"]));
    say(&format!("logged in to {} as {name}, with these rights: {rights}", login.url));
    Ok(())
}

/// The node to log in to.
fn address(args: &Args, remote: &Remote, path: &Path) -> Result<String, Failure> {
    let mut named = args.url.clone().map_or_else(|| remote.named(), |url| vec![url]);
    if named.len() > 1 {
        let hint = "name the one to keep: ciro-coordinator login URL";
        return Err(Failure::usage("a login is for one node, but several are named").hint(hint));
    }
    // A damaged file is about to be replaced.
    let last = || Login::read(path).ok().flatten().map(|login| login.url);
    Ok(named.pop().or_else(last).unwrap_or_else(|| DEFAULT_NODE.to_owned()))
}

pub fn logout() -> Result<(), Failure> {
    let path = own_file()?;
    files::remove(&path).map_err(|error| cannot("remove", &path, &error))
}
