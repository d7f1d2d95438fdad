//! The arguments of `blockchain deploy|account|audit` and `balance deposit|withdraw`.

use std::path::PathBuf;

use ciro_config::Environment;
use ciro_domain::basics::felt::Felt;
use ciro_domain::money::currency::Amount;

use crate::node::node_config::assignment;
use crate::terminal::suggested::environment;

/// Which chain, and which account: the keys of the configuration, as a node has them.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Chain {
    /// URL of a Starknet JSON-RPC endpoint; the same as --set blockchain.rpc_url=…
    #[arg(help_heading = "Reaching the chain", long, value_name = "URL", env = "CIRO_RPC_URL", hide_env_values = true)]
    pub rpc_url: Option<String>,
    /// Address of the account; the same as --set blockchain.account_address=…
    #[arg(help_heading = "Reaching the chain", long, value_name = "ADDRESS")]
    pub account: Option<String>,
    /// File with the account's encrypted key; the same as --set blockchain.keystore=…
    #[arg(help_heading = "Reaching the chain", long, value_name = "PATH")]
    pub keystore: Option<String>,
    /// File with the keystore's password in its first line. By default the password is taken from
    /// CIRO_KEYSTORE_PASSWORD or asked for
    #[arg(help_heading = "Reaching the chain", long, value_name = "PATH")]
    pub password_file: Option<String>,
    /// A node's configuration file; its blockchain section has these values
    #[arg(help_heading = "Reaching the chain", long, short, value_name = "PATH", env = "CIRO_CONFIG")]
    pub config: Option<PathBuf>,
    /// The environment; wins over the file
    #[arg(help_heading = "Reaching the chain", long, short, value_name = "NAME", value_parser = environment())]
    pub environment: Option<Environment>,
    /// Set a key, e.g. --set blockchain.tip=1000
    #[arg(help_heading = "Reaching the chain", long, value_name = "SECTION.KEY=VALUE", value_parser = assignment)]
    pub set: Vec<(String, String)>,
}

/// From what an account is made.
#[derive(Clone, Debug, clap::Args)]
pub struct Origin {
    /// Class hash of the account's contract, which must be one of OpenZeppelin's. The default is declared on public
    /// networks and devnets
    #[arg(long, value_name = "HASH")]
    pub account_class: Option<Felt>,
    /// Salt of the account's address; with another one, the same key has another address
    #[arg(long, value_name = "NUMBER", default_value = "0x0")]
    pub account_salt: Felt,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "The account becomes the contract's admin and its first coordinator. Before you use real money, \
    make another account the admin (`set_admin`, `accept_admin`). After a failure, run the same command again: \
    it skips the steps that are done."
)]
pub struct Deploy {
    #[command(flatten)]
    pub chain: Chain,
    /// ERC-20 token in which jobs are paid; it cannot be changed later. By default, a worthless token for development
    /// is deployed
    #[arg(long, value_name = "ADDRESS")]
    pub token: Option<Felt>,
    /// Account that receives the contract's fee; by default the deploying account
    #[arg(long, value_name = "ADDRESS")]
    pub fee_recipient: Option<Felt>,
    /// The contract's fee, in hundredths of a percent of each payment; at most 2000
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=2_000))]
    pub fee_bps: u16,
    /// Smallest payment for a job, in the token's smallest unit
    #[arg(long, value_name = "AMOUNT", default_value_t = 1)]
    pub min_payment: u128,
    /// Allowance of the contract for the account's tokens, in the smallest unit; by default unlimited
    #[arg(long, value_name = "AMOUNT")]
    pub allowance: Option<u128>,
    /// Salt of the contract's address; with another one, another contract is deployed
    #[arg(long, value_name = "NUMBER", default_value = "0x0")]
    pub salt: Felt,
    /// Send a thousandth of the new development token to this account, so that it can be a client
    #[arg(long, value_name = "ADDRESS", conflicts_with = "token")]
    pub share_with: Option<Felt>,
    /// Also deploy a vault for the deposits of clients
    #[arg(help_heading = "The vault", long)]
    pub vault: bool,
    /// Deploy only the vault, for the token of this Job Manager. By default that of a configuration with
    /// blockchain.enabled
    #[arg(help_heading = "The vault", long, value_name = "ADDRESS", requires = "vault", conflicts_with = "token")]
    pub job_manager: Option<Felt>,
    /// Time between the request of a withdrawal and the withdrawal. The cluster must charge the deposit in this time
    #[arg(help_heading = "The vault", long, value_name = "SECONDS", default_value_t = 259_200, requires = "vault",
        value_parser = clap::value_parser!(u64).range(60..=31_536_000))]
    pub notice_secs: u64,
    /// Smallest deposit, such as 5STRK; by default five tokens. It should be worth the gas of many charges
    #[arg(help_heading = "The vault", long, value_name = "AMOUNT", requires = "vault")]
    pub min_deposit: Option<Amount>,
    #[command(flatten)]
    pub origin: Origin,
}

#[derive(Debug, clap::Subcommand)]
pub enum Account {
    /// Create a key in a new keystore, and print the address of its future account
    New(Make),
    /// Write an existing private key into a new keystore
    Import(Import),
    /// Show the account of a keystore, and its state on chain
    Show(Show),
    /// Show how to fund the account, and its balance
    FundHint(Show),
}

#[derive(Debug, clap::Args)]
pub struct Make {
    #[command(flatten)]
    pub chain: Chain,
    #[command(flatten)]
    pub origin: Origin,
}

#[derive(Debug, clap::Args)]
pub struct Import {
    /// File with the private key in its first line, 0x and hex digits. By default the key is asked for
    #[arg(long, value_name = "PATH")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub make: Make,
}

#[derive(Debug, clap::Args)]
pub struct Show {
    #[command(flatten)]
    pub make: Make,
    /// Do not connect to a Starknet node
    #[arg(long)]
    pub offline: bool,
}

#[derive(Debug, clap::Args)]
pub struct Audit {
    /// Address of the vault
    #[arg(long, value_name = "ADDRESS")]
    pub vault: Felt,
    /// URL of a Starknet JSON-RPC endpoint that you trust
    #[arg(long, value_name = "URL", env = "CIRO_RPC_URL", hide_env_values = true)]
    pub rpc_url: String,
    /// Also show what this payout address was paid
    #[arg(long, value_name = "ADDRESS")]
    pub payee: Option<Felt>,
}

/// The account of a depositor.
#[derive(Clone, Debug, clap::Args)]
pub struct Wallet {
    /// URL of a Starknet JSON-RPC endpoint
    #[arg(help_heading = "Your account", long, value_name = "URL", env = "CIRO_RPC_URL", hide_env_values = true)]
    pub rpc_url: Option<String>,
    /// File with the account's encrypted key, as made by `blockchain account new` or `import`
    #[arg(help_heading = "Your account", long, value_name = "PATH")]
    pub keystore: Option<String>,
    /// File with the keystore's password in its first line. By default the password is taken from
    /// CIRO_KEYSTORE_PASSWORD or asked for
    #[arg(help_heading = "Your account", long, value_name = "PATH", requires = "keystore")]
    pub password_file: Option<String>,
    /// Address of the account; by default the one that `blockchain account new` has printed for the keystore
    #[arg(help_heading = "Your account", long, value_name = "ADDRESS")]
    pub account: Option<Felt>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "The cluster's operator can charge the whole deposit, so deposit what you are willing to risk.")]
pub struct Deposit {
    /// Such as 10STRK, or a whole number in the token's smallest unit
    pub amount: Amount,
    /// The client whose jobs the deposit pays for; by default that of your token
    #[arg(long, value_name = "NAME")]
    pub client: Option<String>,
    /// Refuse unless the cluster names the vault at this address
    #[arg(long, value_name = "ADDRESS")]
    pub vault: Option<Felt>,
    #[command(flatten)]
    pub wallet: Wallet,
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Without --keystore, the calls are printed for the wallet of --account. During the notice period, \
    the command exits with 4."
)]
pub struct Withdraw {
    /// The client for which you have deposited; by default that of your token
    #[arg(long, value_name = "NAME")]
    pub client: Option<String>,
    /// Address of the vault. With it, the command needs no node of the cluster
    #[arg(long, value_name = "ADDRESS", requires = "client")]
    pub vault: Option<Felt>,
    /// Take at most this much now, for a token that refuses large transfers
    #[arg(long, value_name = "AMOUNT")]
    pub at_most: Option<Amount>,
    /// Give notice for a newer deposit, although the notice of an earlier one is running
    #[arg(long)]
    pub new_notice: bool,
    #[command(flatten)]
    pub wallet: Wallet,
}
