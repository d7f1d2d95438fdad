// Stories about names, batches, pipelines, outputs and logs.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { assertFits, follow, openBrowser, press, search, sees, short, visit } from "./browser.js";
import { Cluster, ROOT, until } from "./cluster.js";

const FAILS = "echo 'moov atom not found' >&2; exit 1";

async function downloaded(page, click) {
  const [file] = await Promise.all([page.waitForEvent("download"), click()]);
  return [file.suggestedFilename(), readFileSync(await file.path(), "utf8")];
}

test("one search finds why a file failed among 100 000 jobs, and two more keys retry it", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  const worker = await cluster.addWorker({ label: "attic" });
  for (let part = 0; part < 50; part++)
    await cluster.call(
      "/jobs/batch",
      Array.from({ length: 2000 }, (_, number) => ({
        type: "render",
        payload: "",
        name: `clip-${part}-${number}.mov`,
      })),
    );
  const { id } = await cluster.run("sh", FAILS, { name: "clip-0004.mov" });
  const page = await (await openBrowser(story, cluster))(undefined, "#/submit");
  await sees(page, "Submit jobs");
  await page.evaluate(() => performance.clearResourceTimings());
  await page.keyboard.type("/clip-0004.mov\n");
  await sees(page, "Error: exit code");
  await sees(page, "moov atom not found");
  const [ms, name] = await page.evaluate(
    () =>
      performance
        .getEntriesByType("resource")
        .map((it) => [it.responseEnd - it.requestStart, it.name])
        .sort((a, b) => b[0] - a[0])[0],
  );
  story.diagnostic(`the slowest request took ${Math.round(ms)} ms: ${name}`);
  assert.match(await page.title(), /^clip-0004.mov/);
  for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
  await until("the job has run again", async () => (await cluster.call(`/jobs/${id}`)).attempt === 2);
  for (const text of ["ATTIC", short(worker)]) {
    await visit(page, "#/submit");
    await search(page, text);
    await page.getByRole("heading", { name: `attic ${short(worker)}` }).waitFor();
  }
});

test("ten keys lead from the overview to the retry of a failed job", async (story) => {
  const cluster = await Cluster.start(story);
  const { id } = await cluster.run("sh", FAILS, { name: "clip-0004.mov" });
  const page = await (await openBrowser(story, cluster))();
  await sees(page, "Needs attention");
  await page.keyboard.type("/0004\n");
  await sees(page, "Error: exit code");
  for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
  await until("the job has run again", async () => (await cluster.call(`/jobs/${id}`)).attempt === 2);
});

test("a pipeline of 1 000 jobs has four stages, and one click leads from its last job to the cause", async (story) => {
  const cluster = await Cluster.start(story);
  const parents = await cluster.submitMany(997, "noop");
  const cause = await cluster.run("sh", `mkdir '${cluster.dir}/tried' || exit 0; ${FAILS}`, { name: "clip-0017.mov" });
  const middle = await cluster.submit("sha256", "", { after: [...parents, cause.id] });
  const last = await cluster.run("sh", "", { after: [middle.id] });
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${last.id}`);
  await sees(page, "997 completed");
  assert.equal(await page.getByRole("navigation", { name: "Stages" }).getByRole("link").count(), 4);
  await assertFits(page);
  await follow(page, "clip-0017.mov");
  await sees(page, "Error: exit code");
  await follow(page, /^noop/);
  await page.getByRole("link", { name: /^All ?997/ }).waitFor();
  await visit(page, `#/jobs/${last.id}`);
  await press(page, "Retry 1 failed job before it");
  await follow(page, "Progress and cost of all 1,000 jobs");
  await sees(page, "1,000 of 1,000 jobs completed");
});

test("three files make a batch with its cost and its failure, and a job runs again with a change", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ price: 21 });
  const page = await (await openBrowser(story, cluster))(undefined, "#/submit");
  await press(page, "Submit job");
  await sees(page, "Choose the type");
  await press(page, /^sh$/);
  const scripts = { "a.sh": "echo $GREETING world", "b.sh": "true", "c.sh": FAILS };
  await page
    .getByLabel("Input files")
    .setInputFiles(
      Object.entries(scripts).map(([name, text]) => ({ name, mimeType: "text/plain", buffer: Buffer.from(text) })),
    );
  await page.getByLabel("Timeout").fill("10m");
  await press(page, "Submit 3 jobs");
  await sees(page, "2 of 3 jobs completed");
  await sees(page, /^42$/);
  await sees(page.getByRole("row", { name: /^1 job sh c.sh/ }), "moov atom not found");
  await follow(page, "a.sh");
  assert.deepEqual(await downloaded(page, () => follow(page, "Download 12 B")), ["a.sh.txt", "hello world\n"]);
  await follow(page, "Run again");
  await page.getByLabel("Variable GREETING").fill("goodbye");
  await page.getByLabel("Who runs it").selectOption("trusted");
  await page.getByLabel("GPUs").fill("1");
  await press(page, "Submit job");
  await sees(page, "it needs 1 GPU");
  const [{ env, timeout_secs, requirements, input }] = (await cluster.call("/jobs")).jobs;
  assert.deepEqual([env.GREETING, timeout_secs, requirements.workers.trusted, input.size], ["goodbye", 600, true, 20]);
});

test("a job that runs again keeps the options that the form has no field for", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  const parent = await cluster.submit("nobody", "");
  const { id } = await cluster.submit("model", "", {
    model: "llama3",
    max_price: "50",
    price_escalation: { start: "10", step: "5" },
    disconnect_grace_secs: 0,
    weights: { time: 3 },
    image: "python",
    entrypoint: "",
    args: ["two\nlines"],
    env: { EMPTY: "" },
    tags: ["a, b"],
    resources: { gpus: 0 },
    requirements: { min_gpu_memory_gb: 24, workers: { trusted: true } },
    files: [{ name: "part", output_of: parent.id }],
    deadline: "2999-01-01T00:00:00Z",
  });
  const page = await (await openBrowser(story, cluster))(undefined, `#/submit?again=${id}`);
  await sees(page, "deadlines are not copied");
  await press(page, "Submit job");
  await press(page, "Submit anyway");
  await page.waitForURL(/#\/jobs\//);
  const { deadline, ...expected } = await cluster.call(`/jobs/${id}/submission`);
  assert.ok(deadline);
  assert.deepEqual(await cluster.call(`/jobs/${page.url().split("/").pop()}/submission`), expected);
});

test("a directory shows its files and pictures but runs nothing, and the first of 20 000 lines is found", async (story) => {
  const cluster = await Cluster.start(story);
  const long = `${"n".repeat(150)}.txt`;
  const { id } = await cluster.run(
    "frames",
    `cp '${ROOT}/docs/images/cluster.png' a.png; echo '<svg onload="alert(1)"/>' >b.png; echo far >${long}; seq -f 'line %g.' 20000 >&2`,
    { name: "shots/day 1" },
  );
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${id}`);
  await page.waitForFunction(() => document.querySelector("img.preview")?.naturalWidth === 1400);
  await press(page, "b.png");
  await sees(page, "<svg onload");
  assert.deepEqual(await downloaded(page, () => press(page, "↓ 4 B")), [long, "far\n"]);
  assert.equal((await downloaded(page, () => follow(page, /^Download \d/)))[0], "day 1.tar");
  await follow(page, "Open the whole log");
  await sees(page, "line 20000.");
  await page.getByLabel("Search the log").fill("LINE 1.");
  await sees(page, /^Found in 1 line.\s1: line 1.$/);
  const [name, log] = await downloaded(page, () => follow(page, "Download log"));
  assert.deepEqual([name, log.split("\n").length], ["day 1.log", 20001]);
});

test("every node says that a price is too low, and that a killed leader is dead", async (story) => {
  const cluster = await Cluster.start(story, { nodes: 3, workers: 0 });
  await cluster.addWorker({ price: 100 });
  await cluster.submitMany(3, "sh", { max_price: "5" });
  await cluster.submitMany(2, "sh", { resources: { gpus: 1 } });
  const [open, leader, pages] = [await openBrowser(story, cluster), await cluster.leader(), []];
  for (const node of cluster.nodes) {
    const page = await open(node.url, "#/jobs?tab=waiting");
    await follow(page, "3 sh: the price is too low");
    await sees(page, "reason: price_too_low");
    assert.equal(await page.locator("tbody tr").count(), 3);
    if (node !== leader) pages.push(page);
  }
  leader.process.kill("SIGKILL");
  for (const page of pages) {
    await visit(page, "#/cluster");
    await sees(page, "2 of 3 voters answer");
    assert.equal(
      await page
        .getByRole("region", { name: short(leader.id) })
        .getByRole("button")
        .count(),
      0,
    );
  }
});
