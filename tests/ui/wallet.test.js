// A person deposits and withdraws with a browser wallet. A stand-in for the extension sends through starknet.js.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { Account, RpcProvider } from "starknet";
import { assertFits, follow, logIn, openBrowser, press, sees } from "./browser.js";
import { Cluster, ROOT, cli, until } from "./cluster.js";

const STRK = "0x04718f5a0fc34cc1af16a1cdee98ffb20c31f5cd61d6ab07201858f4287c938d";
const NOTICE_SECS = 60;

/** Returns the nodes' settings, and a client's account. */
async function startChain() {
  const start = ["start", "--dir", mkdtempSync(join(tmpdir(), "ciro-ui-chain-")), "--for", `${process.pid}`];
  const url = execFileSync(join(ROOT, "scripts/starknet.sh"), [...start, "--block-time", "1"], {
    encoding: "utf8",
  }).trim();
  const body = JSON.stringify({ jsonrpc: "2.0", id: 1, method: "devnet_getPredeployedAccounts", params: {} });
  const listed = await fetch(url, { method: "POST", headers: { "content-type": "application/json" }, body });
  const [operator, client] = (await listed.json()).result;
  const own = { rpc_url: url, account_address: operator.address, insecure_dev_key: operator.private_key };
  const set = Object.entries(own).flatMap(([key, value]) => ["--set", `blockchain.${key}=${value}`]);
  const deploy = ["--json", "blockchain", "deploy", "--vault", "--token", STRK, "--notice-secs", `${NOTICE_SECS}`];
  const { job_manager_address, vault_address } = JSON.parse(cli(...deploy, ...set));
  const keys = { ...own, enabled: true, idle_poll_secs: 1, job_manager_address, vault_address };
  const provider = new RpcProvider({ nodeUrl: url });
  return {
    settings: Object.fromEntries(Object.entries(keys).map(([key, value]) => [`blockchain.${key}`, value])),
    account: new Account({ provider, address: client.address, signer: client.private_key }),
    provider,
  };
}

async function installWallet(page, wallet) {
  const answers = {
    wallet_requestAccounts: () => [wallet.account.address],
    wallet_requestChainId: () => wallet.chain,
    wallet_addInvokeTransaction: ({ calls }) => {
      wallet.signed.push(calls);
      const renamed = calls.map((call) => ({
        contractAddress: call.contract_address,
        entrypoint: call.entry_point,
        calldata: call.calldata,
      }));
      return wallet.account.execute(renamed, { tip: 0n });
    },
  };
  await page.exposeFunction("askWallet", ({ type, params }) => answers[type](params));
  await page.evaluate(() => (window.starknet_test = { id: "test", name: "Test wallet", request: window.askWallet }));
}

test("a wallet on the right chain deposits exactly the amount, gives notice and withdraws", async (story) => {
  const { settings, account, provider } = await startChain();
  const cluster = await Cluster.start(story, { workers: 0, settings: { ...settings, "cluster.tokens": "required" } });
  const create = ["token", "create", "--name", "lab", "--can", "submit", "--prepaid"];
  const token = cli(`--local=${cluster.nodes[0].data}`, ...create);
  const balance = () => cluster.call("/balance", undefined, { token });
  const vault = await until("the vault is read", async () => (await balance()).vault);
  const page = await (await openBrowser(story, cluster))();
  await logIn(page, token);
  await follow(page, "Deposits");
  await sees(page, "This page trusts the node");
  await page.getByLabel("Amount").fill("10 STRK");
  await press(page, "Deposit");
  await sees(page, "This browser has no Starknet wallet");
  await sees(page, "MetaMask does not work here");

  const wallet = { account, chain: "0x534e5f4d41494e", signed: [] };
  await installWallet(page, wallet);
  await press(page, "Deposit");
  await sees(page, "Switch it to SN_SEPOLIA");
  assert.deepEqual(wallet.signed, []);
  wallet.chain = await provider.getChainId();
  await press(page, "Deposit");
  await until("the deposit is seen", async () => (await balance()).available === `${10n ** 19n}`);
  const allowance = { contractAddress: STRK, entrypoint: "allowance", calldata: [account.address, vault.address] };
  assert.deepEqual(await provider.callContract(allowance), ["0x0", "0x0"]);

  await press(page, "Give notice");
  await press(page.getByRole("dialog"), "Give notice");
  await sees(page, /^from /);
  await assertFits(page);
  const withdraw = page.getByRole("button", { name: "Withdraw" });
  await withdraw.waitFor({ timeout: 3000 * NOTICE_SECS });
  // The page goes by this machine's clock, and the contract by that of the last block.
  const shownAt = Date.now() / 1000;
  await until("the chain has reached that time", async () => (await provider.getBlock("latest")).timestamp > shownAt);
  await withdraw.click();
  await until("the withdrawal is seen", async () => (await balance()).withdrawn === `${10n ** 19n}`);
  await sees(page, "There is no deposit");
});
