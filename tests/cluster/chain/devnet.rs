//! A real `starknet-devnet` for the tests. It can be killed, paused, and started again with its state.
//!
//! One devnet serves all tests of a test process, each with accounts and a contract of its own. A test that breaks the
//! devnet starts another one. A shell keeps each devnet and kills it when the shell's standard input closes, so a
//! devnet ends with the test process, however that ends.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use starknet_core::types::Felt;
use starknet_core::utils::get_storage_var_address;
use tempfile::TempDir;
use tokio::sync::OnceCell;

use crate::harness::ports;
use crate::harness::programs::run;
use crate::{secs, until};

/// Accounts with funds that exist from the first block on. Every test takes some.
const ACCOUNTS: usize = 64;

/// The address of the fee token, STRK, on every devnet.
pub const FEE_TOKEN: &str = "0x04718f5a0fc34cc1af16a1cdee98ffb20c31f5cd61d6ab07201858f4287c938d";

static SHARED: OnceCell<Devnet> = OnceCell::const_new();

/// How a devnet is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Its state is lost when the process ends.
    Fleeting,
    /// Every block is saved, and loaded at the next start.
    Kept,
    /// Blocks can be aborted, as in a reorganisation.
    Archived,
    /// A block is made every second, as on a public network, and not for each transaction.
    Timed,
    /// A block is made every four seconds, so that a command can outrun it. Old states are kept.
    Slow,
}

/// An account that exists on the devnet from the start.
#[derive(Clone, Debug)]
pub struct Account {
    pub address: Felt,
    pub key: Felt,
}

pub struct Devnet {
    pub url: String,
    port: u16,
    kind: Kind,
    remove_dir: bool,
    dir: TempDir,
    http: reqwest::Client,
    kept: Mutex<Option<Kept>>,
    accounts: Mutex<Vec<Account>>,
}

/// The shell, and the process of the devnet.
struct Kept {
    shell: Child,
    node: Pid,
}

impl Devnet {
    /// The devnet that tests share. It is never dropped: its shell removes the directory.
    pub async fn shared() -> &'static Self {
        SHARED.get_or_init(async || Self::start_as(Kind::Fleeting, true).await).await
    }

    pub async fn start(kind: Kind) -> Self {
        Self::start_as(kind, false).await
    }

    /// `remove_dir`: the shell removes the directory when the process ends.
    async fn start_as(kind: Kind, remove_dir: bool) -> Self {
        let dir = tempfile::Builder::new().prefix("ciro-starknet-").tempdir().unwrap();
        let port = ports::free();
        // No idle connections: the devnet outlives the runtime of the test that opened them.
        let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0);
        // The first answer can take more than 30 s while other tests use the processor.
        let http = http.timeout(secs(180)).build().unwrap();
        let url = format!("http://127.0.0.1:{port}");
        let devnet =
            Self { url, port, kind, remove_dir, dir, http, kept: Mutex::default(), accounts: Mutex::default() };
        devnet.launch().await;
        let listed = devnet.rpc("devnet_getPredeployedAccounts", json!({})).await;
        let account = |it: &Value| Account { address: felt(&it["address"]), key: felt(&it["private_key"]) };
        // In reverse, because tests take accounts from the end.
        *devnet.accounts.lock().unwrap() = listed.as_array().expect("accounts").iter().rev().map(account).collect();
        devnet
    }

    pub fn has_timed_blocks(&self) -> bool {
        matches!(self.kind, Kind::Timed | Kind::Slow)
    }

    /// An account that no other test has.
    pub fn account(&self) -> Account {
        self.accounts.lock().unwrap().pop().expect("there are accounts for every test: raise ACCOUNTS")
    }

    async fn launch(&self) {
        let blocks = match self.kind {
            Kind::Timed => "1",
            Kind::Slow => "4",
            Kind::Fleeting | Kind::Kept | Kind::Archived => "transaction",
        };
        let mut arguments = vec!["--seed", "0", "--block-generation-on", blocks];
        let (accounts, port) = (ACCOUNTS.to_string(), self.port.to_string());
        arguments.extend(["--accounts", &accounts, "--port", &port]);
        let dump = self.dir.path().join("state.json");
        match self.kind {
            Kind::Fleeting | Kind::Timed => {}
            Kind::Kept => arguments.extend(["--dump-on", "block", "--dump-path", dump.to_str().unwrap()]),
            Kind::Archived | Kind::Slow => arguments.extend(["--state-archive-capacity", "full"]),
        }
        *self.kept.lock().unwrap() = Some(Kept::start(&binary(), &arguments, self.dir.path(), self.remove_dir));
        until(secs(180), "starknet-devnet is up", async || {
            if self.kept.lock().unwrap().as_ref().is_some_and(|kept| !kept.runs()) {
                panic!("starknet-devnet ended while it started\n{}", self.log_tail());
            }
            let answer = self.http.get(format!("{}/is_alive", self.url)).send().await.ok()?;
            answer.status().is_success().then_some(())
        })
        .await;
    }

    // ------------------------------------------------------------- faults

    /// SIGKILL. Saved blocks are kept.
    pub fn kill(&self) {
        if self.kind == Kind::Kept {
            self.pause_between_writes();
        }
        drop(self.kept.lock().unwrap().take().expect("the node runs"));
    }

    /// Starts the devnet again after [`Self::kill`], at the same address.
    pub async fn start_again(&self) {
        assert!(self.kept.lock().unwrap().is_none(), "the node runs already");
        self.launch().await;
    }

    /// SIGSTOP: the devnet accepts connections and answers nothing.
    pub fn pause(&self) {
        self.signal(Signal::SIGSTOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Pauses the devnet when its state file is complete. To save a block, the devnet first truncates the end of the
    /// file, and it can not start from a file without an end.
    fn pause_between_writes(&self) {
        let file = self.dir.path().join("state.json");
        loop {
            self.pause();
            while !self.all_threads_stopped() {
                std::thread::yield_now();
            }
            if fs::read(&file).ok().is_none_or(|bytes| bytes.ends_with(b"]")) {
                return;
            }
            self.resume();
        }
    }

    /// Whether all threads of a paused devnet have stopped.
    fn all_threads_stopped(&self) -> bool {
        let node = self.kept.lock().unwrap().as_ref().expect("the node runs").node;
        let stopped = |stat: String| stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with('T'));
        let threads = fs::read_dir(format!("/proc/{node}/task")).unwrap().flatten();
        threads.map(|thread| fs::read_to_string(thread.path().join("stat")).unwrap_or_default()).all(stopped)
    }

    fn signal(&self, signal: Signal) {
        kill(self.kept.lock().unwrap().as_ref().expect("the node runs").node, signal).unwrap();
    }

    // ----------------------------------------------------------------- talk

    /// Calls the devnet directly, not through a proxy. The call must succeed.
    pub async fn rpc(&self, method: &str, params: Value) -> Value {
        self.try_rpc(method, params).await.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    pub async fn try_rpc(&self, method: &str, params: Value) -> Result<Value, String> {
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let answer = self.http.post(&self.url).json(&body).send().await.map_err(|error| format!("{error:?}"))?;
        let mut answer: Value = answer.json().await.map_err(|error| error.to_string())?;
        match answer.get("error") {
            Some(error) => Err(error.to_string()),
            None => Ok(answer["result"].take()),
        }
    }

    pub async fn head(&self) -> u64 {
        self.rpc("starknet_blockNumber", json!([])).await.as_u64().expect("a block number")
    }

    pub async fn nonce(&self, account: Felt) -> u64 {
        let params = json!({"block_id": "latest", "contract_address": hex(account)});
        number(&self.rpc("starknet_getNonce", params).await)
    }

    /// Aborts the blocks from `number` on, as in a reorganisation.
    pub async fn abort_from(&self, number: u64) {
        self.rpc("devnet_abortBlocks", json!({"starting_block_id": {"block_number": number}})).await;
    }

    /// Sets the account's balance of the fee token.
    pub async fn set_balance(&self, account: Felt, amount: u128) {
        let low = get_storage_var_address("ERC20_balances", &[account]).unwrap();
        let entry = |key: Felt, value: u128| json!({"key": hex(key), "value": format!("{value:#x}")});
        let entries = [entry(low, amount), entry(low + Felt::ONE, 0)];
        let diff = json!({"storage_diffs": [{"address": FEE_TOKEN, "storage_entries": entries}]});
        self.rpc("devnet_applyStateDiff", json!({"state_diff": diff})).await;
    }

    fn log_tail(&self) -> String {
        let text = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }
}

impl Kept {
    fn start(binary: &Path, arguments: &[&str], dir: &Path, remove_dir: bool) -> Self {
        // The shell starts the process as its own child, so the pid can not belong to another process before the shell
        // waited for it.
        let script = r#"dir=$1; swept=$2; shift 2; "$@" >>"$dir/log" 2>&1 & pid=$!; echo $pid; read _
            kill -KILL $pid; wait $pid; if "$swept"; then rm -rf "$dir"; fi"#;
        let mut shell = Command::new("sh")
            .args(["-c", script, "keeper"])
            .arg(dir)
            .arg(remove_dir.to_string())
            .arg(binary)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(shell.stdout.take().unwrap()).read_line(&mut line).unwrap();
        Self { shell, node: Pid::from_raw(line.trim().parse().expect("a pid")) }
    }

    fn runs(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/stat", self.node)).unwrap_or_default();
        status.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }
}

/// `CIRO_STARKNET_DEVNET`, or the program that `scripts/starknet.sh` starts.
fn binary() -> PathBuf {
    let of_script = || run(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/starknet.sh")).arg("program"));
    std::env::var_os("CIRO_STARKNET_DEVNET").map_or_else(|| of_script().trim().into(), PathBuf::from)
}

// --------------------------------------------------------------------- felts

pub fn felt(value: &Value) -> Felt {
    let text = value.as_str().unwrap_or_else(|| panic!("not a felt: {value}"));
    Felt::from_hex(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

pub fn hex(felt: Felt) -> String {
    format!("{felt:#x}")
}

/// A felt that fits in 64 bits.
pub fn number(value: &Value) -> u64 {
    u64::try_from(u128_of(felt(value))).expect("a small number")
}

pub fn u128_of(felt: Felt) -> u128 {
    u128::try_from(felt).expect("below 2^128")
}
