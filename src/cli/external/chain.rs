//! `blockchain …`: commands that ask the nodes about the chain, and commands that use the chain directly, to deploy the
//! contract and to make accounts.

#[cfg(feature = "chain")]
mod account;
pub(crate) mod args;
#[cfg(feature = "chain")]
mod audit;
#[cfg(feature = "chain")]
mod deploy;
#[cfg(feature = "chain")]
pub(crate) mod deposits;
#[cfg(feature = "chain")]
mod session;
mod show;

#[cfg(feature = "chain")]
pub(crate) use session::password_of_node;

use crate::error::Failure;
use crate::{Remote, idle};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    #[command(flatten)]
    Show(show::Command),
    /// Deploy the contracts, skipping steps that are already done, and print the configuration for the nodes
    #[command(args(idle(&["node", "patience"])))]
    Deploy(Box<args::Deploy>),
    /// The account from which the nodes send transactions, and its key
    #[command(subcommand, args(idle(&["node", "patience"])))]
    Account(Box<args::Account>),
    /// Show what a vault holds, has charged and has paid, from the chain alone
    #[command(args(idle(&["node", "patience"])))]
    Audit(Box<args::Audit>),
}

pub async fn run(command: Command, remote: &Remote) -> Result<(), Failure> {
    match command {
        Command::Show(command) => show::run(command, remote).await,
        #[cfg(feature = "chain")]
        Command::Deploy(args) => deploy::run(*args, remote).await,
        #[cfg(feature = "chain")]
        Command::Account(command) => account::run(*command, remote).await,
        #[cfg(feature = "chain")]
        Command::Audit(args) => audit::run(&args, remote).await,
        #[cfg(not(feature = "chain"))]
        Command::Deploy(_) | Command::Account(_) | Command::Audit(_) => Err(absent()),
    }
}

#[cfg(not(feature = "chain"))]
pub(crate) fn absent() -> Failure {
    Failure::usage("this build has no blockchain support").hint("build with the feature chain, which is on by default")
}
