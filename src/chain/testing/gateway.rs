//! Simulates nodes and gateway of the public networks, as far as one account's transactions and the contract's events
//! need it. It covers the cases in which development nodes behave differently.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use ciro_base::tasks::Tasks;
use ciro_domain::basics::felt::Felt;
use serde_json::{Value, json};

use super::endpoint::{Answer, Endpoint, SEPOLIA, options};
use crate::{Handle, Options, selectors};

/// The state of the simulated network.
#[derive(Debug)]
pub struct Network {
    /// Hashes of the closed blocks, beginning with block 0.
    pub blocks: Vec<u64>,
    /// The price of L1 data gas according to the newest block, and according to the gateway.
    pub price: u128,
    pub gateway_price: u128,
    /// The least price of L2 gas that the gateway accepts. Blocks say 8.
    pub gateway_l2_price: u128,

    /// The limit for the L2 gas of a transaction. At `Some(0)`, it is set just below the next transaction's bound.
    pub gas_max: Option<u128>,
    /// The account's balance in the fee token and the payment token, according to nodes and to the gateway.
    pub balance: u128,
    pub gateway_balance: u128,
    /// Transfers of the payment token above this amount fail.
    pub transfer_limit: u128,
    /// What the payment token answers to every transfer while it is paused.
    pub token_paused: Option<&'static str>,
    /// The account's next nonce.
    pub nonce: u64,
    /// Hashes of accepted transactions, and the blocks that contain them.
    pub landed: Vec<(String, usize)>,
    /// The reasons for refused transactions.
    pub refused: Vec<String>,
    /// Blocks in which a client submitted a job that it has cancelled since.
    pub submitted: Vec<usize>,
    /// The number of event requests that reach a node without the newest block.
    pub late: usize,
    /// The number of event requests that reach a node for which the newest block is still open.
    pub open: usize,
}

pub struct Gateway {
    pub endpoint: Endpoint,
    network: Arc<Mutex<Network>>,
}

impl Gateway {
    /// Starts a network with ten blocks, and a client for it. `set` changes the client's options.
    pub async fn start(tasks: &Tasks, set: impl FnOnce(&mut Options)) -> (Self, Handle) {
        let network = Arc::new(Mutex::new(Network {
            blocks: (100..110).collect(),
            price: 1_000,
            gateway_price: 1_000,
            gateway_l2_price: 8,
            gas_max: None,
            token_paused: None,
            balance: 10_u128.pow(20),
            gateway_balance: 10_u128.pow(20),
            transfer_limit: u128::MAX,
            nonce: 0,
            landed: vec![],
            refused: vec![],
            submitted: vec![],
            late: 0,
            open: 0,
        }));
        // The gateway uses the same transaction hashes as the sender.
        let sender: Arc<OnceLock<Handle>> = Arc::default();
        let (known, asked) = (Arc::clone(&sender), Arc::clone(&network));
        let endpoint = Endpoint::reading(tasks, move |method: &str, params: &Value| {
            let made = || known.get().map_or(Felt::ZERO, |handle| handle.0.client.made());
            asked.lock().unwrap().answer(method, params, made)
        })
        .await;
        let mut options = options(&[&endpoint]);
        set(&mut options);
        let handle = Handle::start(options, tasks).unwrap();
        assert!(sender.set(handle.clone()).is_ok());
        (Self { endpoint, network }, handle)
    }

    pub fn network(&self) -> MutexGuard<'_, Network> {
        self.network.lock().unwrap()
    }
}

impl Network {
    fn answer(&mut self, method: &str, params: &Value, made: impl Fn() -> Felt) -> Answer {
        match method {
            "starknet_chainId" => Answer::Result(json!(SEPOLIA)),
            "starknet_blockHashAndNumber" => {
                let number = self.blocks.len() - 1;
                Answer::Result(json!({ "block_hash": hex(self.blocks[number]), "block_number": number }))
            }
            "starknet_getBlockWithTxHashes" => self.block(&params["block_id"]),
            "starknet_getClassHashAt" => Answer::Result(json!("0xc1a55")),
            "starknet_getNonce" => Answer::Result(json!(hex(self.nonce))),
            "starknet_call" => Answer::Result(json!(self.call(&params["request"]))),
            "starknet_estimateFee" => self.estimate(&params["request"][0]),
            "starknet_addInvokeTransaction" => self.add(&params["invoke_transaction"], made()),
            "starknet_getTransactionReceipt" => self.receipt(&params["transaction_hash"]),
            "starknet_getEvents" => self.events(&params["filter"]),
            other => panic!("{other} was not expected"),
        }
    }

    fn block(&self, id: &Value) -> Answer {
        let number = id["block_number"].as_u64().unwrap_or_default() as usize;
        let Some(hash) = self.blocks.get(number) else { return Answer::Error(24, Value::Null) };
        let price = |fri: u128| json!({ "price_in_fri": hex(fri), "price_in_wei": "0x1" });
        Answer::Result(json!({
            "status": "ACCEPTED_ON_L2",
            "block_hash": hex(*hash),
            "parent_hash": "0x1",
            "block_number": number,
            "new_root": "0x1",
            "timestamp": 1,
            "sequencer_address": "0x1",
            "l1_gas_price": price(1),
            "l2_gas_price": price(8),
            "l1_data_gas_price": price(self.price),
            "l1_da_mode": "BLOB",
            "starknet_version": "0.14.1",
            "transactions": [],
        }))
    }

    /// The contract has no jobs, and the account may do everything.
    fn call(&self, request: &Value) -> Vec<String> {
        let selector: Felt = request["entry_point_selector"].as_str().unwrap().parse().unwrap();
        let is = |name: selectors::Name| selector == name.felt();
        let text = |text: &[u8]| Felt::short(text).unwrap().to_string();
        let (zero, one) = (|| hex(0_u64), || hex(1_u64));
        if is(selectors::GET_GENERATION) {
            vec![text(b"ciro-3")]
        } else if is(selectors::GET_SETTINGS) {
            vec![hex(0x70_u64), one(), zero(), one(), zero(), zero()]
        } else if is(selectors::IS_VALID_SIGNATURE) {
            vec![text(b"VALID")]
        } else if is(selectors::SYMBOL) {
            vec![text(b"STRK")]
        } else if is(selectors::DECIMALS) {
            vec![hex(18_u64)]
        } else if is(selectors::IS_COORDINATOR) {
            vec![one()]
        } else if is(selectors::GET_EPOCH) || is(selectors::GET_PENDING_ADMIN) {
            vec![zero()]
        } else if is(selectors::BALANCE_OF) || is(selectors::ALLOWANCE) {
            vec![hex(self.balance), zero()]
        } else if is(selectors::TOTAL_ESCROW) {
            vec![zero(), zero()]
        } else if is(selectors::GET_JOB_DETAILS_MANY) {
            // Every job was cancelled.
            let jobs = request["calldata"].as_array().unwrap();
            let details = jobs[1..].chunks(2).flat_map(|job| {
                let id = job.iter().map(|felt| felt.as_str().unwrap().to_owned());
                id.chain([1_u64, 1, 0, 4, 1, 0, 1, 0, 0, 0].map(hex)).collect::<Vec<_>>()
            });
            std::iter::once(jobs[0].as_str().unwrap().to_owned()).chain(details).collect()
        } else {
            panic!("{selector} was not expected")
        }
    }

    fn estimate(&self, transaction: &Value) -> Answer {
        let calldata = transaction["calldata"].as_array().unwrap();
        let transfer = selectors::TRANSFER.felt().to_string();
        let sent =
            calldata.iter().position(|felt| felt.as_str() == Some(&transfer)).map(|at| number(&calldata[at + 3]));
        let perform = selectors::PERFORM.felt().to_string();
        let moves_tokens = sent.is_some() || calldata.iter().any(|felt| felt.as_str() == Some(&perform));
        let large = sent.is_some_and(|amount| amount >= self.transfer_limit).then_some("Use initiate_large_transfer");
        if let Some(word) = self.token_paused.filter(|_| moves_tokens).or(large) {
            let why = format!("Execution failed. Failure reason: 0x5573 ('{word}').");
            return Answer::Error(41, json!({ "transaction_index": 0, "execution_error": why }));
        }
        // A limit can only be met if less work takes less gas.
        let gas = self.gas_max.map_or(1_000_000, |_| 10_000 * calldata.len() as u128);
        Answer::Result(json!([{
            "l1_gas_consumed": "0x0",
            "l1_gas_price": "0x1",
            "l2_gas_consumed": hex(gas),
            "l2_gas_price": "0x8",
            "l1_data_gas_consumed": hex(100_u64),
            "l1_data_gas_price": hex(self.price),
            "overall_fee": hex(8 * gas + 100 * self.price),
            "unit": "FRI",
        }]))
    }

    /// Accepts a transaction into a new block, or refuses it as a node does for the gateway.
    fn add(&mut self, transaction: &Value, hash: Felt) -> Answer {
        let bounds = &transaction["resource_bounds"];
        let of = |gas: &str, what: &str| number(&bounds[gas][what]);
        let most: u128 = ["l1_gas", "l2_gas", "l1_data_gas"]
            .iter()
            .map(|gas| of(gas, "max_amount") * of(gas, "max_price_per_unit"))
            .sum();
        let (offered, asked) = (of("l1_data_gas", "max_price_per_unit"), self.gateway_price);
        if offered < asked {
            let why = format!("Max L1DataGas price ({offered}) is lower than the actual gas price: {asked}.");
            return self.refuse(format!("Resource bounds were not satisfied: {why}"));
        }
        if of("l2_gas", "max_price_per_unit") < self.gateway_l2_price {
            let why = "StarknetErrorCode.GAS_PRICE_TOO_LOW".to_owned();
            self.refused.push(why.clone());
            return Answer::Error(63, json!(why));
        }
        if self.gas_max == Some(0) {
            self.gas_max = Some(of("l2_gas", "max_amount") - 1);
        }
        if self.gas_max.is_some_and(|most| of("l2_gas", "max_amount") > most) {
            return self.refuse(format!("Max gas amount is too high: {}.", of("l2_gas", "max_amount")));
        }

        if most > self.gateway_balance {
            return self.refuse(format!("Resources bounds ({bounds}) exceed balance ({}).", self.gateway_balance));
        }
        assert_eq!(number(&transaction["nonce"]), u128::from(self.nonce));
        self.nonce += 1;
        self.landed.push((hash.to_string(), self.blocks.len()));
        self.blocks.push(100 + self.blocks.len() as u64);
        Answer::Result(json!({ "transaction_hash": hash.to_string() }))
    }

    fn refuse(&mut self, why: String) -> Answer {
        self.refused.push(why.clone());
        Answer::Error(55, json!(why))
    }

    /// Asked by number, a node returns no events of blocks that it does not have.
    fn events(&mut self, filter: &Value) -> Answer {
        let known = self.blocks.len() - usize::from(self.late > 0);
        let open = self.open > 0;
        (self.late, self.open) = (self.late.saturating_sub(1), self.open.saturating_sub(1));
        let place = |id: &Value| match id["block_hash"].as_str() {
            Some(hash) => self.blocks[..known].iter().position(|block| hex(*block) == hash),
            None => id["block_number"].as_u64().map(|number| number as usize),
        };
        let (Some(from), Some(to)) = (place(&filter["from_block"]), place(&filter["to_block"])) else {
            return Answer::Error(24, Value::Null);
        };
        let within = self.submitted.iter().filter(|block| (from..=to).contains(*block) && **block < known);
        let events = within.map(|block| {
            let keys = [selectors::JOB_SUBMITTED.felt().to_string(), hex(*block as u64), hex(0_u64), hex(0xc_u64)];
            let mut event = json!({
                "from_address": "0x1",
                "keys": keys,
                "data": ["0x1", "0x0"],
                "block_number": block,
                "transaction_hash": hex(9_000 + *block as u64),
            });
            if !(open && block + 1 == self.blocks.len()) {
                event["block_hash"] = json!(hex(self.blocks[*block]));
            }
            event
        });
        Answer::Result(json!({ "events": events.collect::<Vec<_>>() }))
    }

    /// Replaces the blocks from `fork` on by others without their transactions. Afterwards there are `left` blocks.
    pub fn reorganise(&mut self, fork: usize, left: usize) {
        let other = self.blocks[fork] + 1_000_000;
        self.blocks.truncate(fork);
        self.blocks.extend((other..).take(left - fork));
        self.landed.retain(|(_, block)| *block < fork);
        self.nonce = self.landed.len() as u64;
    }

    fn receipt(&self, hash: &Value) -> Answer {
        let Some((hash, block)) = self.landed.iter().find(|(known, _)| hash.as_str() == Some(known)) else {
            return Answer::Error(29, Value::Null);
        };
        Answer::Result(json!({
            "type": "INVOKE",
            "transaction_hash": hash,
            "actual_fee": { "amount": "0x5", "unit": "FRI" },
            "finality_status": "ACCEPTED_ON_L2",
            "messages_sent": [],
            "events": [],
            "execution_resources": { "l1_gas": 0, "l1_data_gas": 1, "l2_gas": 1 },
            "execution_status": "SUCCEEDED",
            "block_hash": hex(self.blocks[*block]),
            "block_number": block,
        }))
    }
}

fn hex(number: impl Into<u128>) -> String {
    format!("{:#x}", number.into())
}

fn number(value: &Value) -> u128 {
    let text = value.as_str().unwrap().trim_start_matches("0x");
    u128::from_str_radix(text, 16).unwrap()
}
