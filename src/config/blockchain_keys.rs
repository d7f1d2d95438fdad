//! The keys of the section `[blockchain]`.

use super::Environment;
use super::defaults::rpc_url;
use super::key::{Const, Default, EMPTY, Key, OFF, always, flag, hidden, integer, list, word};
use super::rule;

const JOB_MANAGER: &str = "0x00bf025663b8a7c7e43393f082b10afe66bd9ddb06fb5e521e3adbcf693094bd";

pub(super) const ENABLED: Key = flag(
    "blockchain.enabled",
    OFF,
    "The leader registers, assigns, completes and pays jobs on chain. On all nodes or none.",
);

pub(super) const RPC_URL: Key = hidden(word(
    "blockchain.rpc_url",
    rule::http_url,
    Default::By(rpc_url),
    "Starknet JSON-RPC endpoint of your own full node or of a provider. Required if blockchain.enabled.",
));

pub(super) const RPC_URLS: Key = hidden(list(
    "blockchain.rpc_urls",
    rule::http_url,
    &[],
    "Further endpoints, used in this order when the ones before do not answer. At most 8 with rpc_url.",
));

pub(super) const CHAIN_ID: Key = word(
    "blockchain.chain_id",
    rule::chain_id,
    EMPTY,
    "The chain id to expect, such as SN_SEPOLIA. Empty (development and test only): accept any.",
);

pub(super) const JOB_MANAGER_ADDRESS: Key = word(
    "blockchain.job_manager_address",
    rule::felt,
    Default::By(|environment| Const::Text(if environment == Environment::Production { "" } else { JOB_MANAGER })),
    "Address of the contract: 0x and hex digits.",
);

pub(super) const GENERATION: Key = word(
    "blockchain.generation",
    rule::chain_generation,
    always(Const::Text("auto")),
    "What the contract supports. full: all stages of a job. submission_only: registration only. auto: ask the \
         contract.",
);

pub(super) const ACCOUNT_ADDRESS: Key = word(
    "blockchain.account_address",
    rule::felt,
    EMPTY,
    "Account that sends the transactions and pays. The same on all nodes, and not used by any other program.",
);

pub(super) const KEYSTORE: Key = word(
    "blockchain.keystore",
    rule::path,
    EMPTY,
    "Encrypted file with the account's key, as written by `ciro-coordinator blockchain account new`. Only the \
         node's user should be able to read it.",
);

pub(super) const KEYSTORE_PASSWORD_FILE: Key = word(
    "blockchain.keystore_password_file",
    rule::path,
    EMPTY,
    "File whose first line is the keystore's password. Empty: take it from CIRO_KEYSTORE_PASSWORD, or ask at \
         the start.",
);

pub(super) const INSECURE_DEV_KEY: Key = hidden(word(
    "blockchain.insecure_dev_key",
    rule::private_key,
    EMPTY,
    "The plain key instead of a keystore, for development. Refused in production. Do not write it into the \
         file: set CIRO__BLOCKCHAIN__INSECURE_DEV_KEY.",
));

pub(super) const SETTLEMENT: Key = word(
    "blockchain.settlement",
    rule::chain_settlement,
    Default::By(|environment| {
        let first = environment == Environment::Production;
        Const::Text(if first { "register_before_distribution" } else { "settle_later" })
    }),
    "Default settlement of jobs. register_before_distribution: a job is offered to workers after its \
         registration is confirmed. settle_later: it runs at once and is settled when the chain is available. \
         none: not settled.",
);

pub(super) const CONFIRMATION: Key = word(
    "blockchain.confirmation",
    rule::chain_confirmation,
    always(Const::Text("accepted_l2")),
    "Default finality at which a transaction counts: preconfirmed, accepted_l2 or accepted_l1.",
);

pub(super) const DEFAULT_MAX_PRICE: Key = word(
    "blockchain.default_max_price",
    rule::amount,
    EMPTY,
    "Default max_price of settled jobs, in the payment token's smallest unit. This amount goes into escrow. \
         Empty: settled jobs must name a max_price.",
);

pub(super) const MAX_ESCROW: Key = word(
    "blockchain.max_escrow",
    rule::amount,
    EMPTY,
    "Largest escrow of one job (max_price × redundancy), in the same unit. Jobs that need more are refused. \
         Empty: no limit but the account's balance.",
);

pub(super) const TOKEN_DECIMALS: Key = integer(
    "blockchain.token_decimals",
    0,
    38,
    18,
    "Amounts in this section can also be written in tokens, such as 0.5 STRK. Those in the payment token are \
     converted with this many decimals. Settlement pauses if the token's symbol or decimals differ.",
);

pub(super) const CHARGE_CLIENTS: Key = flag(
    "blockchain.charge_clients",
    OFF,
    "Charge settled jobs to their client_address, up to the limit that this client set in the contract. Where \
     tokens are required, the token must list the account; otherwise everybody can spend that limit.",
);

pub(super) const ACCEPT_CONTRACT_JOBS: Key = flag(
    "blockchain.accept_contract_jobs",
    OFF,
    "Run jobs that others submit to the contract. They need no token, and this cluster's account pays the gas to \
     reserve and settle them.",
);

pub(super) const MIN_CONTRACT_JOB_PAYMENT: Key = word(
    "blockchain.min_contract_job_payment",
    rule::amount,
    EMPTY,
    "Least payment of a job that others submit to the contract, in the payment token's smallest unit. Jobs with \
     less are left to their clients. Empty: the contract's own minimum.",
);

pub(super) const VAULT_ADDRESS: Key = word(
    "blockchain.vault_address",
    rule::felt,
    EMPTY,
    "Address of the vault whose deposits pay for prepaid jobs. It ends all credit. Empty: balances are only budgets.",
);

pub(super) const MIN_PAYOUT: Key = word(
    "blockchain.min_payout",
    rule::amount,
    EMPTY,
    "The vault pays an address once it is owed this amount, and weekly from a tenth of it. Empty: the vault's minimum \
     deposit.",
);

pub(super) const PAYOUT_INTERVAL_SECS: Key = integer(
    "blockchain.payout_interval_secs",
    1,
    86_400,
    600,
    "How often the vault pays those who are owed enough. At most a tenth of its notice period is used.",
);

pub(super) const BATCH_CALLS: Key =
    integer("blockchain.batch_calls", 1, 500, 250, "Maximum number of calls in one transaction.");

pub(super) const BATCH_WAIT_MS: Key =
    integer("blockchain.batch_wait_ms", 0, 60_000, 500, "How long a transaction waits for more calls.");

pub(super) const MAX_FEE: Key = word(
    "blockchain.max_fee",
    rule::amount,
    always(Const::Text("25000000000000000000")),
    "Largest fee of one transaction, in the fee token's smallest unit (10^-18 STRK). Empty: no limit.",
);

pub(super) const MAX_SPEND_PER_HOUR: Key = word(
    "blockchain.max_spend_per_hour",
    rule::amount,
    EMPTY,
    "Largest sum of fees in an hour, in the same unit. Beyond it, settlement waits for the next hour. Empty: \
         no limit.",
);

pub(super) const TIP: Key =
    integer("blockchain.tip", 0, 1_000_000_000_000, 0, "Tip for each unit of L2 gas, in the same unit.");

pub(super) const REPLACE_AFTER_SECS: Key = integer(
    "blockchain.replace_after_secs",
    1,
    86_400,
    60,
    "A transaction that is not in a block after this time is sent again with a higher fee.",
);

pub(super) const WATCH_BLOCKS: Key = integer(
    "blockchain.watch_blocks",
    1,
    100_000,
    2_000,
    "A transaction is watched for reorganisations until this number of blocks follows it. Starknet has reverted up to \
     an hour of blocks.",
);

pub(super) const FOLLOW_FROM_BLOCK: Key = word(
    "blockchain.follow_from_block",
    rule::block_number,
    EMPTY,
    "First block whose events are read, such as the one with the contract's deployment. Empty: the newest \
         block at the first start.",
);

pub(super) const IDLE_POLL_SECS: Key = integer(
    "blockchain.idle_poll_secs",
    1,
    3_600,
    30,
    "How often the leader looks for jobs in the contract while there is nothing to settle. All other requests of \
     idle nodes follow this pace.",
);

pub(super) const MAX_BLOCK_AGE_SECS: Key = integer(
    "blockchain.max_block_age_secs",
    0,
    86_400,
    300,
    "An endpoint whose newest block is older than this is not used, and raises an alarm. Set 0 for a development \
     chain that makes blocks only for transactions.",
);

pub(super) const REQUEST_TIMEOUT_MS: Key = integer(
    "blockchain.request_timeout_ms",
    100,
    120_000,
    10_000,
    "How long to wait for the answer of an endpoint. The declaration of a contract class gets 30 times as long.",
);
