// Stories about the keyboard, accessibility, layout and size.

import assert from "node:assert/strict";
import { test } from "node:test";
import axe from "axe-core";
import { assertFits, logIn, openBrowser, sees, short, visit } from "./browser.js";
import { busyCluster } from "./busy.js";
import { Cluster, until } from "./cluster.js";

async function tabToAndPress(page, target) {
  await target.first().waitFor();
  await until("Tab reaches the element", async () => {
    await page.keyboard.press("Tab");
    return target.first().evaluate((element) => element === document.activeElement);
  });
  await page.keyboard.press("Enter");
}

test("the keyboard alone finds a failure's reason, and finds and cancels a job", async (story) => {
  const cluster = await Cluster.start(story);
  const [failed, waiting] = [
    await cluster.run("sh", "echo 'no such codec' >&2; exit 3"),
    await cluster.submit("render", ""),
  ];
  const page = await (await openBrowser(story, cluster))();
  await tabToAndPress(page, page.getByRole("link", { name: short(failed.id) }));
  await sees(page, "Error: exit code");
  await page.keyboard.type(`/${short(waiting.id)}\n`);
  await tabToAndPress(page, page.getByRole("button", { name: "Cancel job" }));
  await tabToAndPress(page, page.getByRole("dialog").getByRole("button", { name: "Cancel job" }));
  await sees(page, "The job was cancelled");
});

test("no page has a serious fault of accessibility or leaves its place, in any size and colour", async (story) => {
  const { cluster, pages } = await busyCluster(story);
  const page = await (await openBrowser(story, cluster))();
  await logIn(page, cluster.token);
  await page.evaluate(axe.source);
  for (const hash of Object.values(pages)) {
    await visit(page, hash);
    for (const width of [820, 1110, 1260, 1510, 3840])
      await page.setViewportSize({ width, height: 900 }).then(() => assertFits(page));
    for (const [width, colorScheme] of [
      [1400, "light"],
      [420, "dark"],
    ]) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme });
      await assertFits(page);
      const { violations } = await page.evaluate(() => window.axe.run({ preload: false }));
      const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
      assert.deepEqual(
        serious.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
        [],
        `${hash} at ${width}`,
      );
    }
  }
  await page.goto(`${cluster.nodes[0].url}/docs`);
  await assertFits(page);
});

// Sizes are checked. Times are printed, for docs/internals/benchmarks.md.
test("the first view and each refresh stay small with 100 000 jobs", async (story) => {
  const cluster = await Cluster.start(story);
  const open = await openBrowser(story, cluster);
  const requests = (page) =>
    page.evaluate(() => performance.getEntriesByType("resource").map((entry) => entry.toJSON()));
  const bytesOf = (entries) => entries.reduce((sum, entry) => sum + entry.transferSize, 0);
  const page = await open();
  await sees(page, "Needs attention");
  const first = await requests(page);
  const loaded = first.find(({ name }) => name.includes("metrics/history")).responseEnd;
  story.diagnostic(`first view: ${bytesOf(first)} bytes, ${Math.round(loaded)} ms`);
  assert.ok(bytesOf(first) < 200000);

  const [waiting] = await cluster.submitMany(50000, "render");
  await cluster.submitMany(50000, "proof");
  for (let cursor = ""; cursor !== "&cursor=null";)
    cursor = `&cursor=${(await cluster.call(`/jobs/cancel?type=proof${cursor}`, {})).next_cursor}`;
  const tabs = ["running", "waiting", "failed", "ended", "all"].map((tab) => `#/jobs?tab=${tab}`);
  for (const hash of [...tabs, "#/", `#/jobs/${waiting}`, `#/workers/${cluster.workers[0]}`, "#/connections"]) {
    await page.evaluate(() => performance.clearResourceTimings());
    await visit(page, hash);
    const entries = [...new Map((await requests(page)).map((entry) => [entry.name, entry])).values()];
    const slowest = entries.reduce((a, b) => (a.duration > b.duration ? a : b));
    story.diagnostic(
      `${hash}: ${bytesOf(entries)} bytes, at most ${Math.round(slowest.duration)} ms for ${slowest.name}`,
    );
    assert.ok(bytesOf(entries) < 100000, hash);
  }
});
