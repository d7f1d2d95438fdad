// Stories about rights, hostile texts, and the places where the page is opened.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { assertFits, follow, logIn, openBrowser, press, sees, short, visit } from "./browser.js";
import { Cluster, cli, freePort, until } from "./cluster.js";
import { startProxy } from "./proxy.js";

const settings = () => ({ "cluster.tokens": "required" });

test("read sees all and changes nothing, submit sees its own jobs, and a revoked token leads to the login", async (story) => {
  const cluster = await Cluster.start(story, { settings: settings() });
  const open = await openBrowser(story, cluster);
  const page = await open(undefined, "#/access");
  await logIn(page, cluster.token);
  await page.getByLabel("Name").fill("viewer");
  await page.getByLabel("read").check();
  await press(page, "Create token");
  const viewer = await page.getByText(/^ciro_t_/).innerText();
  const shop = cluster.newToken("shop", "submit");
  const [own, other] = [await cluster.submit("render", "", {}, { token: shop }), await cluster.submit("render", "")];

  await press(page, "Log out");
  await logIn(page, viewer);
  await sees(page, "This page needs the right admin");
  for (const hash of [
    "#/",
    "#/jobs?tab=all",
    `#/jobs/${own.id}`,
    "#/workers",
    `#/workers/${cluster.workers[0]}`,
    "#/cluster",
    "#/connections",
    "#/history",
  ]) {
    await visit(page, hash);
    const changes = page.getByRole("button", { name: /Cancel|Retry|Drain|Make leader/ });
    for (const button of await changes.all())
      assert.match(await button.getAttribute("title"), /Needs the right operate/);
    assert.equal(await changes.and(page.locator(":enabled")).count(), 0, hash);
  }
  await visit(page, "#/");
  await sees(page, "95th percentile");

  await press(page, "Log out");
  await logIn(page, shop);
  await visit(page, "#/jobs?tab=all");
  await sees(page, short(own.id));
  assert.equal(
    await page
      .getByText(short(other.id))
      .or(page.getByRole("link", { name: "Workers" }))
      .count(),
    0,
  );
  await cluster.call(`/tokens/${shop.split("_")[2]}`, undefined, { method: "DELETE" });
  await page.getByLabel("Token").waitFor();
  assert.ok(!(await page.content()).includes(short(own.id)), "data stays on the page");
  assert.deepEqual(await page.evaluate(() => Object.values(localStorage)), []);
});

test("markup, NUL, emoji, right-to-left text and long lines stay text, also in a CSV", async (story) => {
  const cluster = await Cluster.start(story, { settings: settings(), postgres: true, kafka: true });
  const [markup, formula] = ["<img src=x onerror=alert(1)>", '=1+1,"x"'];
  const script = `printf '%s\\n\\0🙂 שלום \u202e ${"long".repeat(300)}' '${markup}' >&2; exit 1`;
  const { id } = await cluster.run(
    "sh",
    script,
    { tags: [markup, "🙂 שלום", "t".repeat(64)], name: `${markup}${"n".repeat(150)}` },
    { token: cluster.newToken(formula, "submit") },
  );
  writeFileSync(join(cluster.dir, "record"), `${JSON.stringify({ [`${markup}${"w".repeat(300)}`]: 1 })}\n`);
  cli("kafka", "produce", "--bootstrap", cluster.broker, "--lines", join(cluster.dir, "record"));
  const page = await (await openBrowser(story, cluster))();
  await logIn(page, cluster.token);
  for (const width of [1400, 420]) {
    await page.setViewportSize({ width, height: 900 });
    for (const [hash, text] of [
      ["#/", "🙂 שלום"],
      ["#/jobs?tab=all", "🙂 שלום"],
      [`#/jobs/${id}`, markup],
      ["#/connections", markup],
      ["#/history?by=client", formula],
    ]) {
      await visit(page, hash);
      await sees(page, text);
      await assertFits(page);
      assert.equal(await page.locator("main img").count(), 0);
    }
  }
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Save as CSV")]);
  assert.match(readFileSync(await download.path(), "utf8"), /^"'=1\+1,""x""",0,1,0,/m);
  await visit(page, "#/connections");
  await press(page, "Drop");
  await press(page.getByRole("dialog"), "Drop");
  await page.getByText(markup).waitFor({ state: "detached" });
});

test("the page works behind a path and a host name, in ten tabs, and without its database", async (story) => {
  const port = await freePort();
  const url = `http://ui.test:${port}/a/b`;
  const cluster = await Cluster.start(story, { postgres: true, settings: { "api.public_url": url } });
  story.after((await startProxy({ node: cluster.nodes[0].url, port, prefix: "/a/b" })).stop);
  const open = await openBrowser(story, cluster, { hosts: [`ui.test:${port}`] });
  const pages = [];
  while (pages.length < 10) pages.push(await open(url, "#/jobs?tab=all"));
  const { id } = await cluster.submit("render", "");
  for (const page of pages) await sees(page, short(id));
  const [page] = pages;
  await Promise.all(pages.slice(1).map((other) => other.close()));
  await follow(page, short(id));
  await press(page, "Cancel job");
  await press(page.getByRole("dialog"), "Cancel job");
  await until("the job is cancelled", async () => (await cluster.call(`/jobs/${id}`)).state === "cancelled");

  cluster.postgres("stop");
  await follow(page, "Connections");
  await sees(page.getByRole("region", { name: "PostgreSQL" }), "down");
  await follow(page, "History");
  await page.getByRole("alert").waitFor();
  await visit(page, "#/jobs?tab=ended");
  await sees(page, short(id));
  const foreign = await fetch(`${cluster.nodes[0].url}/status`, { headers: { origin: "http://other.test" } });
  assert.equal(foreign.headers.get("access-control-allow-origin"), null);
});

test("a client with a prepaid token sees its balance, and that its jobs wait for more", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, settings: settings() });
  await cluster.addWorker({ price: 100 });
  const { secret } = await cluster.call("/tokens", {
    name: "lab",
    rights: ["submit"],
    prepaid: true,
    max_price: "500",
  });
  await cluster.call("/balances/credit", { client: "lab", amount: "130" });
  await cluster.run("sha256", "", {}, { token: secret });
  await cluster.submit("sha256", "", {}, { token: secret });
  const page = await (await openBrowser(story, cluster))();
  await logIn(page, secret);
  await sees(page.getByRole("row", { name: "lab" }), /30\s*0\s*100/);
  await follow(page, "1 job of type sha256: the balance is too low");

  await cluster.call("/balances/unit", { symbol: "EUR", decimals: 2 });
  await cluster.call("/balances/set", { client: "lab", amount: "10", note: "<b>too much</b>" });
  await follow(page, "Overview");
  await sees(page.getByRole("row", { name: "lab" }), /0\.10\sEUR\s*0\.00\sEUR\s*1\.00\sEUR/);
  await follow(page, "Statement");
  await sees(page.getByRole("row", { name: "Correction" }), /<b>too much<\/b>\s*-0\.20\sEUR/);
  await sees(page.getByRole("row", { name: "Closing balance" }), /0\.10\sEUR/);

  await cluster.call("/balances/unit", { symbol: null, relabel: true });
  await cluster.call("/balances/unit", { symbol: "EUR", decimals: 6 });
  await cluster.call("/balances/credit", { client: "lab", amount: "2500000", note: "more" });
  await page.reload();
  await sees(page.getByRole("row", { name: "Credit" }).last(), /more\s*2\.50\sEUR/);
  await sees(page.getByRole("row", { name: "Correction" }), /-0\.00002\sEUR/);
  await follow(page, "Overview");
  await sees(page.getByRole("row", { name: "lab" }), /2\.49991\sEUR\s*0\.00\sEUR\s*0\.0002\sEUR/);
});
