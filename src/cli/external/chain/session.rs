//! The command line's own connection to the chain, configured by the keys of a node's configuration.

use std::io::IsTerminal;

use ciro_base::tasks::Tasks;
use ciro_chain::{Error, Handle, Options, Password, Secret, Signer, keys};
use ciro_config::{Config, PASSWORD_VARIABLE, Sources};
use ciro_domain::basics::felt::Felt;

use super::args::Chain;
use crate::error::{Failure, Kind};
use crate::node::node_config;
use crate::terminal::typed;

/// The configuration of a node, and the tasks that clients run on. Dropping the session ends them.
pub struct Session {
    pub config: Config,
    pub options: Options,
    tasks: Tasks,
}

impl Session {
    pub fn new(chain: &Chain) -> Result<Self, Failure> {
        let named = [
            ("blockchain.rpc_url", &chain.rpc_url),
            ("blockchain.account_address", &chain.account),
            ("blockchain.keystore", &chain.keystore),
            ("blockchain.keystore_password_file", &chain.password_file),
        ];
        let named = named.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value.clone()?)));
        let sources = Sources {
            file: chain.config.clone(),
            variables: node_config::variables(),
            environment: chain.environment,
            flags: chain.set.iter().cloned().chain(named).collect(),
        };
        let (config, _) = Config::load(&sources).map_err(|error| node_config::refused(&error))?;
        let options = config.chain_client(std::env::var(PASSWORD_VARIABLE).ok());
        Ok(Self { config, options, tasks: Tasks::new() })
    }

    /// A client with the account's key.
    pub fn signing(&self) -> Result<Handle, Failure> {
        let mut options = self.options.clone();
        if let Signer::Keystore { password, .. } = &mut options.signer
            && password.is_none()
        {
            *password = Some(Password::Given(Secret::new(type_password(false)?)));
        }
        Handle::for_one_use(options, &self.tasks).map_err(|error| failed(&error))
    }

    /// A client with the keystore's key. Without `account`, it is the one that `blockchain account new` has printed.
    pub fn signing_for(&self, account: Option<Felt>) -> Result<Handle, Failure> {
        let (file, password) = (self.config.blockchain.keystore.clone(), self.password(false)?);
        let class = keys::ACCOUNT_CLASS.parse().unwrap_or_default();
        let of_key = || keys::open(&file, &password).map(|key| keys::account_address(key.public(), class, Felt::ZERO));
        let account = account.map_or_else(of_key, Ok).map_err(|error| failed(&error))?;
        let signer = Signer::Keystore { file, password: Some(Password::Given(Secret::new(password))) };
        Handle::for_one_use(Options { account, signer, ..self.options.clone() }, &self.tasks)
            .map_err(|error| failed(&error))
    }

    /// A client without a key, which can only read. `account` is its account.
    pub fn watching(&self, account: Felt) -> Result<Handle, Failure> {
        let options = Options { account, signer: Signer::None, ..self.options.clone() };
        Handle::for_one_use(options, &self.tasks).map_err(|error| failed(&error))
    }

    /// The password from the file or the variable, else as it is typed. A `new` one is typed twice.
    pub fn password(&self, new: bool) -> Result<String, Failure> {
        let file = &self.config.blockchain.keystore_password_file;
        if !file.as_os_str().is_empty() {
            return keys::read_password(file).map_err(|error| failed(&error));
        }
        match std::env::var(PASSWORD_VARIABLE) {
            Ok(password) if !password.is_empty() => Ok(password),
            _ => type_password(new),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

/// Asks for the password of a node's keystore if the configuration has none and standard input is a terminal.
pub fn password_of_node(config: &Config) -> Result<Option<String>, Failure> {
    let signer = config.chain_client(std::env::var(PASSWORD_VARIABLE).ok()).signer;
    let lacking = config.blockchain.enabled && matches!(signer, Signer::Keystore { password: None, .. });
    let typed = (lacking && std::io::stdin().is_terminal()).then(|| type_password(false));
    typed.transpose()
}

fn type_password(new: bool) -> Result<String, Failure> {
    let password = type_secret("keystore password: ")?;
    if new && type_secret("repeat the password: ")? != password {
        return Err(Failure::usage("the passwords differ"));
    }
    Ok(password)
}

/// Reads a line without showing it on a terminal.
pub fn type_secret(prompt: &str) -> Result<String, Failure> {
    typed::secret(prompt, &format!("set --password-file or {PASSWORD_VARIABLE}"))
}

/// The failure, with exit code and hint, that an error of the chain client is shown as.
pub fn failed(error: &Error) -> Failure {
    let (kind, hint) = match error {
        Error::Down(_) | Error::Busy { .. } | Error::Stopping => (
            Kind::Unreachable,
            Some("check that the Starknet node is running; set its address with --rpc-url or --config"),
        ),
        Error::OtherChain { .. } => (Kind::Refused, Some("check blockchain.chain_id and blockchain.rpc_url")),
        Error::Key(_) => (Kind::Usage, None),
        Error::Refused(text) if text.contains("less STRK") => {
            (Kind::Refused, Some("`ciro-coordinator blockchain account fund-hint` shows how to fund the account"))
        }
        Error::OldNode { .. } | Error::Unfit(_) | Error::Refused(_) | Error::Reverted { .. } => (Kind::Refused, None),
        Error::TooMany { .. } => (Kind::Failed, None),
    };
    Failure { hint: hint.map(str::to_owned), ..Failure::new(kind, error.to_string()) }
}
