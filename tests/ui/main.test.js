// The stories that every change runs.

import assert from "node:assert/strict";
import { test } from "node:test";
import { card, confirm, follow, logIn, openBrowser, press, search, sees, short, visit } from "./browser.js";
import { Cluster, until } from "./cluster.js";

test("the reason of a failure is two clicks from the overview, also if only PostgreSQL has the job", async (story) => {
  const settings = { "jobs.retention_secs": 15, "history.overlap_secs": 0, "history.include": "error_text" };
  const cluster = await Cluster.start(story, { postgres: true, settings });
  const page = await (await openBrowser(story, cluster))();
  const { id } = await cluster.run("sh", "echo 'no such codec' >&2; echo 'giving up' >&2; exit 3");
  await follow(page, "1 job of type sh: exit code 3");
  await follow(page.getByRole("row", { name: "giving up" }), short(id));
  await sees(page, "no such codec");
  await sees(page, "Standard error");

  await until("the nodes have removed the job", async () => (await cluster.call(`/jobs/${id}`)).kept_by === "history");
  await follow(page, "Overview");
  await follow(page, short(id));
  await sees(page, "Only the history has this job");
  await sees(page, "no such codec");
});

test("one of 10 000 jobs is found by a part of its id and cancelled, and then all of a type", async (story) => {
  const cluster = await Cluster.start(story);
  const [ids] = [await cluster.submitMany(1200, "render"), await cluster.submitMany(8800, "proof")];
  const running = await Promise.all([1, 2, 3].map(() => cluster.submit("sh", "sleep 600")));
  const page = await (await openBrowser(story, cluster))(undefined, "#/jobs");
  for (const { id } of running) {
    const { y, height } = await page.getByRole("link", { name: short(id) }).boundingBox();
    assert.ok(y + height < page.viewportSize().height, "a running job needs scrolling");
  }
  const heading = page.getByRole("heading", { name: `Job ${short(ids[0])}` });
  // The jobs of one minute share their first digits.
  await search(page, ids[0].slice(0, 8));
  await follow(page, short(ids[0]));
  for (const text of [ids[0], short(ids[0])]) {
    await follow(page, "Overview");
    await heading.waitFor({ state: "detached" });
    await search(page, text);
    await heading.waitFor();
  }
  await press(page, "Cancel job");
  await press(page.getByRole("dialog"), "Cancel job");
  await sees(heading, "cancelled");
  assert.equal((await cluster.call(`/jobs/${ids[0]}`)).state, "cancelled");

  await follow(page, "Jobs");
  await follow(page, /^Waiting/);
  await follow(page, "1,199 render: no worker fits");
  await sees(page, "type: render");
  await press(page, "Cancel all that match");
  await press(page.getByRole("dialog", { name: "Cancel 1,199 jobs of type render?" }), "Cancel 1,199 jobs");
  await sees(page, "No job matches these filters.");
  const { jobs } = await cluster.call("/status");
  assert.deepEqual([jobs.cancelled, jobs.pending], [1200, 8800]);
});

test("pages show the new leader, also that of the dead one, and no leader without a majority", async (story) => {
  const cluster = await Cluster.start(story, { nodes: 3, workers: 0 });
  const open = await openBrowser(story, cluster);
  const first = await cluster.leader();
  const pages = [
    await open(first.url, "#/cluster"),
    await open(cluster.nodes.find((node) => node !== first).url, "#/cluster"),
  ];
  const member = (page, node) => page.getByRole("region", { name: `Member ${short(node.id)}` });
  const leads = (page, node) =>
    member(page, node)
      .getByRole("heading", { name: /leader$/ })
      .waitFor();
  for (const page of pages) await leads(page, first);
  for (const node of cluster.nodes) await sees(member(pages[1], node), /used, .* free/);
  await pages[1].getByRole("img", { name: /: [\d.]+ ms/ }).waitFor();

  const killed = Date.now();
  first.process.kill("SIGKILL");
  const second = await cluster.leader();
  await Promise.all(pages.map((page) => leads(page, second)));
  story.diagnostic(`both pages show the new leader after ${Date.now() - killed} ms`);
  await sees(pages[0], "The page now uses");

  second.process.kill("SIGKILL");
  for (const page of pages) {
    await sees(page, "There is no leader");
    await sees(page.getByRole("status"), "No leader");
    assert.equal(await page.getByRole("heading", { name: /^\w{8}.* leader$/ }).count(), 0);
  }
});

test("Log out ends every tab, and a revoked token is named as the cause", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, settings: { "cluster.tokens": "required" } });
  const open = await openBrowser(story, cluster);
  const first = await open();
  await logIn(first, cluster.token);
  const second = await open(undefined, "#/access");
  await sees(second, "New token");
  await press(first, "Log out");
  await sees(second, "Log in to ciro-coordinator");
  assert.equal(await second.getByText("New token").count(), 0);
  await second.close();

  const viewer = cluster.newToken("viewer", "read");
  await logIn(first, viewer);
  await cluster.call(`/tokens/${viewer.split("_")[2]}`, undefined, { method: "DELETE" });
  await sees(first.getByRole("alert"), /revoked/);
  await first.reload();
  await first.getByLabel("Token").fill(viewer);
  await press(first, "Log in");
  await sees(first.getByRole("alert"), /revoked/);
  assert.deepEqual(await first.evaluate(() => Object.values(localStorage)), []);
});

test("a failing worker and a job whose only worker is drained need attention", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  const type = (script) => `[jobs.encode]\ncommand = ["sh", "-c", "${script}"]\n`;
  const bad = await cluster.addWorker({ label: "attic", more: type("echo no such codec >&2; exit 3") });
  const good = await cluster.addWorker({ price: 1000, more: type("true") });
  await cluster.call(`/workers/${good}/drain`, undefined, { method: "POST" });
  const retry = { max_attempts: 10, initial_delay_ms: 2000 };
  const { id } = await cluster.submit("encode", "", { retry });
  await until("an attempt has failed", async () => (await cluster.call(`/jobs/${id}`)).error);
  assert.deepEqual((await cluster.call("/workers/failures")).failing, [], "the job itself may be the cause");
  await cluster.call(`/workers/${good}/resume`, undefined, { method: "POST" });
  await until("the retry has completed", async () => (await cluster.call(`/jobs/${id}`)).state === "completed");

  const page = await (await openBrowser(story, cluster))();
  await follow(page, "attic has failed 1 job of type encode that other workers have completed");
  await sees(card(page, "Last failures"), "no such codec");
  await page.getByRole("button", { name: "Drain" }).dblclick();
  await page.getByRole("button", { name: "Resume" }).click();
  await press(page.getByRole("dialog"), "Back");
  assert.equal((await cluster.call(`/workers/${bad}`)).state, "draining");
  await follow(page, "Overview");
  await sees(page, "Nothing needs attention");

  await cluster.submit("sh", "", { requirements: { workers: { only: [bad] } } });
  await sees(page, "1 job of type sh: no worker is available");
  cluster.workerProcesses.get(bad).kill("SIGKILL");
  await visit(page, `#/workers/${bad}`);
  await sees(page.getByRole("heading", { level: 1 }), /offline.*drained/);
  await confirm(page, page.getByRole("button", { name: "Resume" }), "Resume");
  await page.getByRole("button", { name: "Drain" }).waitFor();
});
