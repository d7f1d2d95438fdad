// An operator's pages are never green by mistake, and say what a change has done.

import assert from "node:assert/strict";
import { readFileSync, statfsSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { assertFits, card, confirm, follow, logIn, openBrowser, press, sees, short, visit } from "./browser.js";
import { Cluster, cli, until } from "./cluster.js";

const withTokens = () => ({ "cluster.tokens": "required" });

test("dead letters need attention, have pages, and a replay says what follows", async (story) => {
  const cluster = await Cluster.start(story, { kafka: true });
  const page = await (await openBrowser(story, cluster))();
  await sees(page, "Nothing needs attention");
  writeFileSync(join(cluster.dir, "records"), '{"wrong": 1}\n'.repeat(22));
  cli("kafka", "produce", "--bootstrap", cluster.broker, "--lines", join(cluster.dir, "records"));
  await follow(page, "22 dead letters to replay or drop");
  await follow(page, "Next page");
  await sees(page, "These are 2 of 22");

  const row = card(page, "Dead letters").locator("tbody tr").first();
  const number = await row.getByRole("cell").first().innerText();
  await press(row, "Drop");
  await press(page.getByRole("dialog", { name: `Drop dead letter ${number}?` }), "Back");
  await press(row, "Replay");
  await sees(page, `Dead letter ${number} was sent back to ciro.jobs`);
  await sees(page, "It has failed 2 times");
  await cluster.call("/kafka/dead-letter-queue?all=true", undefined, { method: "DELETE" });
  await follow(page, "Overview");
  await sees(page, "Nothing needs attention");
});

test("a change for a hung node is given up and has no effect later, whatever the browser's clock says", async (story) => {
  const cluster = await Cluster.start(story, { nodes: 3 });
  const [worker] = cluster.workers;
  const leader = await cluster.leader();
  const hung = cluster.nodes.find((node) => node !== leader);
  const page = await (await openBrowser(story, cluster))(hung.url, `#/workers/${worker}`);
  await page.clock.setFixedTime(Date.now() + 3600_000);
  await page.reload();
  await page.getByRole("button", { name: "Drain" }).waitFor();
  hung.process.kill("SIGSTOP");
  const [sent] = await Promise.all([page.waitForRequest(/\/drain$/), press(page, "Drain")]);
  assert.ok(sent.url().startsWith(hung.url), sent.url());
  // A proxy would keep its connection to the node open, as this request does.
  const held = fetch(sent.url(), { method: "POST", headers: { "x-ciro-deadline": sent.headers()["x-ciro-deadline"] } });
  await sees(page, "no node will begin it later");

  await press(page, "Drain");
  await confirm(page, page.getByRole("button", { name: "Resume" }), "Resume");
  await page.getByRole("button", { name: "Drain" }).waitFor();
  hung.process.kill("SIGCONT");
  assert.equal((await (await held).json()).code, "request_expired");
  assert.equal((await cluster.call(`/workers/${worker}?consistency=linearizable`)).drained, false);
});

test("a full node is not made leader, and a leader without a majority counts nobody who is silent", async (story) => {
  const { bavail, bsize } = statfsSync(tmpdir());
  if (bavail * bsize >= 2 ** 40) return story.skip("no setting makes a disk with 1 TiB of free space count as full");
  const cluster = await Cluster.start(story, { nodes: 3, ofLast: { "cluster.min_free_disk_mb": 2 ** 20 } });
  const full = cluster.nodes.at(-1);
  const leader = await until("a node with room leads", async () => {
    const node = await cluster.leader();
    return node !== full && node;
  });
  const page = await (await openBrowser(story, cluster))(leader.url, "#/cluster");
  const member = page.getByRole("region", { name: `Member ${short(full.id)}` });
  await sees(page, "3 of 3 voters answer");
  await sees(member, "full, so it cannot lead");
  await confirm(page, member.getByRole("button", { name: "Make leader" }), "Make leader");
  await sees(member, `the disk of ${short(full.id)} is full`);

  full.process.kill("SIGKILL");
  cluster.nodes.find((node) => node !== leader && node !== full).process.kill("SIGSTOP");
  await sees(page, "1 of 3 voters answer. The majority is lost.");
  assert.equal(await page.getByRole("button", { name: "Make leader" }).count(), 0);
  const health = async () => (await (await fetch(`${leader.url}/health`)).json()).components;
  await until("both are dead", async () => /2 voters do not answer/.test((await health()).raft.detail));
  const { mesh, workers } = await health();
  assert.match(mesh.detail, /^0 of 2 other members/);
  assert.match(workers.detail, /^1 of 1/);

  cluster.workerProcesses.get(cluster.workers[0]).kill("SIGKILL");
  await visit(page, "#/workers?state=all");
  await sees(page.getByRole("row", { name: short(cluster.workers[0]) }), "offline");
  assert.match((await health()).workers.detail, /^0 of 1/);
});

test("spending belongs to the token's client, amounts have their unit, and a free job costs nothing", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, postgres: true, settings: withTokens() });
  const bob = { token: cluster.newToken("bob", "submit") };
  await cluster.call("/balances/unit", { symbol: "EUR", decimals: 6 });
  const worker = await cluster.addWorker({ label: "attic", price: 35_000_000 });
  const lab = await cluster.call("/tokens", { name: "lab", rights: ["submit"], prepaid: true, max_price: "50000000" });
  await cluster.call("/balances/credit", { client: "lab", amount: "100000000" });
  await cluster.run("sha256", "", {}, { token: lab.secret });
  const free = await cluster.run("sha256", "", { client_address: "0xabc" }, bob);

  const page = await (await openBrowser(story, cluster))(undefined, "#/history?by=client&range=constructor");
  await logIn(page, cluster.token);
  await sees(page.getByRole("row", { name: "lab" }), /35\.00\sEUR\s*35\.00\sEUR$/);
  await sees(page.getByRole("row", { name: "bob" }), /35\.00\sEUR\s*0\.00\sEUR$/);
  assert.equal(await page.getByText("0xabc").count(), 0);
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Save as CSV")]);
  const csv = readFileSync(await download.path(), "utf8");
  assert.match(csv, /"price","from_balances","currency","since","complete_until"\r\n/);
  assert.match(csv, /^"bob",1,0,0,.*,35\.000000,0\.000000,"EUR","\d{4}-[^"]*Z","\d{4}-[^"]*Z"\r$/m);
  await follow(page, "By worker");
  await sees(page.getByRole("row", { name: short(worker) }), "attic");
  await follow(page, "By error");
  await sees(page, "No job has ended with an error");

  await visit(page, `#/workers/${worker}`);
  assert.match(await card(page, "Earnings").innerText(), /^Earnings\s+35\.00\sEUR\s+owed/);
  assert.doesNotMatch(await card(page, "Earnings").innerText(), /chain/);
  await visit(page, `#/jobs/${free.id}`);
  await sees(page, "the job is free");
  await visit(page, "#/access");
  await sees(page, /100\.00\sEUR for lab/);
  await page.getByLabel("Name").fill("carol");
  await page.getByLabel("submit").check();
  await press(page, "Create token");
  await sees(page, "No balance pays for its jobs");
  await visit(page, "#/submit");
  await page.getByLabel("Type").fill("sha256");
  await page.getByLabel("Highest price").fill("5");
  await press(page, "Submit job");
  await sees(page, "Write an amount with its unit, such as 0.5 EUR");
});

test("Access tells tokens apart and keeps its layout, and a phone shows all pages", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, settings: withTokens() });
  const twin = cluster.newToken("ci", "read").split("_")[2];
  const page = await (await openBrowser(story, cluster))(undefined, "#/access");
  await logIn(page, cluster.token);
  await page.getByLabel("Name").fill("ci");
  await press(page, "Create token");
  await sees(page, "Choose at least one right");
  await page.getByLabel("read").check();
  const days = page.getByLabel("Valid for days");
  await days.fill("36501");
  assert.ok(await days.evaluate((input) => input.validity.rangeOverflow));
  await days.fill("36500");
  await press(page, "Create token");
  const secret = await page.getByText(/^ciro_t_/).innerText();

  const row = (id) => card(page, "Tokens").getByRole("row", { name: id });
  const revoke = (token) => confirm(page, row(token.split("_")[2]).getByRole("button"), "Revoke");
  await revoke(secret);
  await page.getByText(secret).waitFor({ state: "detached" });
  await sees(row(twin), "valid");
  await revoke(cluster.token);
  await card(page, "Tokens").getByRole("alert").waitFor();
  for (const width of [1400, 820, 390]) {
    await page.setViewportSize({ width, height: 800 });
    await assertFits(page);
  }
  for (const link of await page.getByRole("navigation", { name: "Pages" }).getByRole("link").all()) {
    const { x, width } = await link.boundingBox();
    assert.ok(x + width <= 390, await link.innerText());
  }
});
