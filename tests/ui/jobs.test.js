// Stories about jobs and the market.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { follow, openBrowser, press, sees, short, visit } from "./browser.js";
import { Cluster, until } from "./cluster.js";

test("the overview says that 300 jobs fit no worker, and one click names what each lacks", async (story) => {
  const cluster = await Cluster.start(story, { workers: 2 });
  await cluster.submitMany(300, "render");
  const page = await (await openBrowser(story, cluster))();
  await follow(page, "300 jobs of type render: no worker fits");
  for (const worker of cluster.workers) await sees(page.getByRole("row", { name: short(worker) }), /needs render; has/);
});

test("ticks, selection, focus and position stay while 50 jobs come each second", async (story) => {
  const cluster = await Cluster.start(story);
  const ids = await cluster.submitMany(50, "render");
  const page = await (await openBrowser(story, cluster))(undefined, "#/jobs?tab=all");
  for (const id of ids.slice(0, 3)) await page.getByLabel(`Select job ${short(id)}`).check();
  await page
    .getByRole("link", { name: short(ids[40]) })
    .evaluate((id) => (getSelection().selectAllChildren(id), scrollTo(0, 500)));
  const look = () =>
    page.evaluate(() => ({
      ticked: [...document.querySelectorAll("input:checked")].map((box) => box.ariaLabel),
      rows: [...document.querySelectorAll("tbody .id")].map((id) => id.textContent),
      selected: `${getSelection()}`,
      focused: document.activeElement.ariaLabel,
      position: scrollY,
    }));
  const before = await look();
  assert.deepEqual([before.ticked.length, before.selected, before.position], [3, short(ids[40]), 500]);
  for (let refreshes = 0; refreshes < 5; refreshes++) {
    await cluster.submitMany(100, "render");
    await page.waitForResponse(/jobs\?/);
  }
  await page.getByRole("button", { name: "50 new" }).waitFor();
  assert.deepEqual(await look(), before);
  await press(page, "Cancel 3 selected");
  await press(page.getByRole("dialog"), "Cancel 3 jobs");
  await until("the three are cancelled", async () => (await cluster.call("/status")).jobs.cancelled === 3);
});

test("a job shows three bids and why two lost, and the next goes elsewhere when the winner is drained", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, settings: { "scheduler.window_ms": 2000 } });
  const [cheap, middle, dear] = await Promise.all([100, 200, 400].map((price) => cluster.addWorker({ price })));
  const run = () => cluster.run("sha256", "", { policy: "lowest_cost", max_price_factor: 0 });
  const job = await until("all three bid, and the cheapest wins", async () => {
    const { id, worker_id } = await run();
    const { offers } = (await cluster.call(`/jobs/${id}/explain`)).award.evidence;
    return worker_id === cheap && offers.filter(({ fate }) => fate === "lost").length === 2 && { id };
  });
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${job.id}`);
  await sees(page, "3 of 3 bids");
  await sees(page.getByRole("row", { name: short(cheap) }), "Won");
  for (const loser of [middle, dear]) {
    const text = await page.getByRole("row", { name: short(loser) }).innerText();
    const price = Number(/higher expected bill.*won at a price of about (\d+)/s.exec(text)?.[1]);
    assert.ok(price > 50 && price < 120, text);
  }
  await follow(page, short(cheap));
  await sees(page, /for \d+ jobs? since/);
  await press(page, "Drain");
  await page.getByRole("button", { name: "Resume" }).waitFor();
  assert.notEqual((await run()).worker_id, cheap);
});

test("the form takes a dropped file and parameters, marks a wrong field, and the job's page has log and files", async (story) => {
  const cluster = await Cluster.start(story);
  const page = await (await openBrowser(story, cluster))(undefined, "#/submit");
  const size = 2.5 * 2 ** 20;
  const dataTransfer = await page.evaluateHandle((bytes) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([new Uint8Array(bytes)], "zeros.bin"));
    return transfer;
  }, size);
  await page.getByText("Or drop files here").dispatchEvent("drop", { dataTransfer });
  await page.getByLabel("Type").fill("sha256");
  await page.getByLabel("Highest price").fill("much");
  await press(page, "Submit job");
  await page.getByRole("alert").waitFor();
  assert.equal(await page.getByLabel("Highest price").getAttribute("aria-invalid"), "true");
  await page.getByLabel("Highest price").clear();
  await press(page, "Submit job");
  await sees(page, createHash("sha256").update(Buffer.alloc(size)).digest("hex"));
  const [download] = await Promise.all([page.waitForEvent("download"), follow(page, "2.5 MiB")]);
  assert.deepEqual([download.suggestedFilename(), readFileSync(await download.path()).length], ["zeros.bin", size]);

  await visit(page, "#/submit");
  await page.getByLabel("Type").fill("sh");
  await page.getByLabel("Input text").fill('echo "$GREETING" >&2; sleep 4; echo "and later" >&2; sleep 600');
  await page.getByLabel("Variable GREETING").fill("a=b");
  await press(page, "Submit job");
  await sees(page, /^a=b\s+and later/);
  await sees(page.getByRole("heading", { level: 1 }), "running");

  await visit(page, "#/submit");
  await page.getByLabel("Type").fill("container");
  await page.getByLabel("Image").fill("python:3.12");
  await page.getByLabel("Its command").fill("python\n-V");
  await press(page, "Submit job");
  await press(page, "Submit anyway");
  await sees(page, "docker.io/library/python:3.12 python -V");
});

test("amounts are read and shown in the cluster's token", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ price: "138000000000000000" });
  const page = await (await openBrowser(story, cluster))(undefined, "#/submit");
  const currency = { symbol: "STRK", decimals: 18 };
  await page.route(
    ({ pathname }) => pathname === "/status",
    async (route) => route.fulfill({ json: { ...(await cluster.call("/status")), currency } }),
  );
  await page.getByPlaceholder("such as 0.5 STRK").fill("0.50 strk");
  await page.getByLabel("Type").fill("sha256");
  await press(page, "Submit job");
  await sees(page, "0.138 STRK");
  assert.equal((await cluster.call("/jobs?state=all")).jobs[0].max_price, "500000000000000000");
  await page.unrouteAll({ behavior: "wait" });
});

test("a job shows the hourly part of its bid, and the list shows what it owes", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ price: 50, more: "[price]\nper_cpu_hour = 900\ncharge_time_used = true\n" });
  const job = await cluster.run("sha256", "", { max_price_factor: 2.5 });
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${job.id}`);
  await sees(page, "900 of a bid of 950");
  await sees(page, "2.5 × the going price");
  await page.goto(page.url().replace(/#.*/, "#/jobs?tab=all"));
  await page.getByRole("cell", { name: job.owed, exact: true }).waitFor();
  assert.ok(Number(job.owed) < 60, job.owed);
});
