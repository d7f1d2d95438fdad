// Deposits and withdrawals with a browser wallet, through Starknet's wallet API.
//
// The page asks no chain: the vault, the token and its decimals are the node's word. A deposit approves exactly its
// amount, and nothing is sent unless the wallet is on the vault's chain.

import { amount, symbol, toUnits } from "./amounts.js";
import { Refusal, get } from "./api.js";
import { h } from "./dom.js";
import { duration, time } from "./format.js";
import {
  act,
  action,
  address,
  card,
  facts,
  field,
  foreign,
  heading,
  note,
  problem,
  refusalOf,
  submitted,
  table,
  tabs,
} from "./parts.js";

/** @typedef {{id: string, name: string, request: (call: {type: string, params?: object}) => Promise<any>}} Wallet */
/** @typedef {{contract_address: string, entry_point: string, calldata: string[]}} Call */
/** @typedef {Api["BalanceVault"]} Vault */

const MOST = 2n ** 128n - 1n;
const NO_WALLET =
  "This browser has no Starknet wallet that this page can use. MetaMask does not work here. " +
  "Install Ready or Braavos, or use `balance deposit`.";

/** @param {string | bigint} number */
const hex = (number) => `0x${BigInt(number).toString(16)}`;

/** @param {string} detail */
const refusal = (detail) => new Refusal({ detail });

/**
 * Extensions announce themselves in variables such as `starknet_braavos`. MetaMask does not: get-starknet loads an
 * adapter for it from another server, and this page runs only the node's scripts.
 */
function wallets() {
  const names = Object.getOwnPropertyNames(window).filter((name) => name.startsWith("starknet"));
  const found = /** @type {Wallet[]} */ (names.map((name) => Reflect.get(window, name)));
  const usable = found.filter((wallet) => typeof wallet?.request === "function");
  return [...new Map(usable.map((wallet) => [wallet.id, wallet])).values()];
}

/** @param {string} name such as SN_MAIN, or a number */
function chainId(name) {
  const digits = [...name].map((letter) => letter.charCodeAt(0).toString(16)).join("");
  return BigInt(name.startsWith("0x") ? name : `0x${digits}`);
}

/**
 * Resolves with the hash of the transaction.
 * @param {Wallet} wallet
 * @param {Vault} vault
 * @param {Call[]} calls
 * @param {string} [from] the account that must send them
 * @returns {Promise<string>}
 */
async function send(wallet, vault, calls, from) {
  const ask = (/** @type {string} */ type, /** @type {object | undefined} */ params = undefined) =>
    wallet.request({ type, params }).catch((error) => {
      throw refusal(`${wallet.name} answered: ${error?.message ?? error}`);
    });
  const [account] = await ask("wallet_requestAccounts");
  if (!account) throw refusal(`${wallet.name} has no account for this page.`);
  if (BigInt(await ask("wallet_requestChainId")) !== chainId(vault.chain_id))
    throw refusal(`${wallet.name} is on another chain. Switch it to ${vault.chain_id}.`);
  if (from && BigInt(from) !== BigInt(account))
    throw refusal(`This deposit is from ${from}. Choose that account in ${wallet.name}.`);
  return (await ask("wallet_addInvokeTransaction", { calls })).transaction_hash;
}

/**
 * @param {Vault} vault
 * @param {string} typed
 * @returns {Call[]}
 */
function depositCalls(vault, typed) {
  const units = toUnits(typed);
  if (units === null || BigInt(units) > MOST) throw refusal(`Type an amount such as 10 ${symbol() ?? ""}.`);
  if (BigInt(units) < BigInt(vault.min_deposit))
    throw refusal(`The vault takes no less than ${amount(vault.min_deposit)}.`);
  return [
    { contract_address: vault.token, entry_point: "approve", calldata: [vault.address, hex(units), "0x0"] },
    { contract_address: vault.address, entry_point: "deposit", calldata: [vault.client_id, hex(units)] },
  ];
}

/**
 * The next step of a deposit's withdrawal.
 * @param {Api["VaultDeposit"]} deposit
 * @param {(entry: string, calldata: string[], from: string) => Promise<unknown>} call
 */
function withdrawal({ id, depositor, notice_ends_at }, call) {
  if (!notice_ends_at) {
    const question = "This deposit will pay for no new jobs, and that cannot be undone. Give notice?";
    return action("Give notice", [], () => call("request_withdrawal", [id], depositor), { question, key: id });
  }
  if (Date.parse(notice_ends_at) > Date.now()) return `from ${time(notice_ends_at)}`;
  return action("Withdraw", [], () => call("withdraw", [id, hex(MOST)], depositor), { key: id });
}

/**
 * @param {Vault} vault
 * @param {(calls: Call[], from?: string) => Promise<unknown>} sign
 */
function deposits(vault, sign) {
  /** @type {Parameters<typeof withdrawal>[1]} */
  const call = (entry_point, calldata, from) =>
    sign([{ contract_address: vault.address, entry_point, calldata }], from);
  /** @type {Column<Api["VaultDeposit"]>[]} */
  const columns = [
    { name: "From", cell: ({ depositor }) => `${depositor.slice(0, 6)}…${depositor.slice(-4)}` },
    { name: "Not charged", kind: "number", cell: ({ rest }) => amount(rest) },
    { name: "Withdrawal", kind: "text", cell: (deposit) => withdrawal(deposit, call) },
  ];
  return table(columns, vault.deposits, { key: ({ id }) => id, empty: "There is no deposit." });
}

/**
 * @param {Vault} vault
 * @param {(calls: Call[]) => Promise<unknown>} sign
 */
function depositForm(vault, sign) {
  const onsubmit = submitted(({ typed }, form) =>
    act("deposit", async () => {
      await sign(depositCalls(vault, typed));
      form.reset();
    }),
  );
  const refused = refusalOf("deposit");
  const input = field("Amount", "typed", { required: true, placeholder: amount(vault.min_deposit) });
  return [h("form.filters", { onsubmit }, input, h("button.primary", {}, "Deposit")), refused && problem(refused)];
}

/**
 * @param {Api["Balance"]} balance
 * @param {Vault} vault
 */
const terms = (balance, vault) => [
  facts([
    ["Available", amount(balance.available)],
    ["Chain", vault.chain_id],
    ["Vault", vault.address],
    ["Token", vault.token],
    ["Notice period", duration(vault.notice_secs * 1000)],
  ]),
  note(
    "This page trusts the node for the vault, the token and its decimals, so read what your wallet asks you to sign. ",
    "The operator can charge a whole deposit: deposit only what you are willing to risk.",
  ),
];

/**
 * @param {Context} context
 * @returns {Page}
 */
export function walletPage({ query }) {
  let sent = "";
  async function load() {
    const balance = await get("/balance", { client: query.client });
    const { client, vault } = balance;
    const title = () => heading(["Deposits for ", foreign(client)]);
    if (!vault) return () => [title(), note("The cluster has no vault. An administrator adds to budgets.")];
    const chosen = () => wallets().find(({ id }) => id === query.wallet) ?? wallets()[0];
    const sign = async (/** @type {Call[]} */ calls, /** @type {string | undefined} */ from = undefined) => {
      const wallet = chosen();
      if (!wallet) throw refusal(NO_WALLET);
      sent = await send(wallet, vault, calls, from);
    };
    const choice = (/** @type {Wallet} */ it) =>
      /** @type {[Child, string, boolean]} */ ([
        it.name,
        address("wallet", { client, wallet: it.id }),
        it === chosen(),
      ]);
    return () => [
      title(),
      wallets().length > 1 && tabs("Wallets", wallets().map(choice)),
      card(null, terms(balance, vault), depositForm(vault, sign)),
      sent && h("p", { role: "status" }, `Sent as transaction ${sent}. It shows here once it is in a block.`),
      card("Deposits", deposits(vault, sign)),
    ];
  }
  return { title: "Deposits", load };
}
