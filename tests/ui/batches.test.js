// Stories about batches whose counts do not tell all: failed calls, and members that are gone or outdated.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { assertFits, follow, openBrowser, sees, visit } from "./browser.js";
import { Cluster } from "./cluster.js";

const CALLS = `
[jobs.calls]
command = ["sh", "-c", 'cat >"$0/.ciro-results"', "{outputs}", "{files}"]
`;

test("a map is one batch with its cost, and the overview leads to its failed calls", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ price: 21, more: CALLS });
  const sha256 = createHash("sha256").update("f").digest("hex");
  assert.ok((await fetch(`${cluster.nodes[0].url}/files/${sha256}`, { method: "PUT", body: "f" })).ok);
  const fields = { name: "parse", map: "rows", shared: [{ name: ".ciro-function", sha256, size: 1 }] };
  await cluster.run("calls", '[{"value": 1}]', fields);
  const { id } = await cluster.run("calls", '[{"error": {}}, {"value": 1}, {"error": {}}]', fields);

  const page = await (await openBrowser(story, cluster))();
  await sees(page, "No job has failed as a whole.");
  await follow(page, "2 calls raised an exception");
  await follow(page, "parse");
  await sees(page, "The log has the traceback.");
  assert.ok(page.url().endsWith(id));
  await visit(page, "#/batches");
  await follow(page, "parse (rows)");
  await sees(page, "2 of 2 jobs completed");
  await sees(page, /^42$/);
  await sees(page, "2 calls raised an exception in completed jobs");
  await assertFits(page);
});

test("a batch says that a member is gone, and the next stage that it is outdated", async (story) => {
  const cluster = await Cluster.start(story);
  const { id } = await cluster.run("sh", "", { name: "kept.txt", tags: ["first"] });
  await cluster.run("sh", "", { tags: ["second"], stages: [{ tag: "first", revision: 0, members: "0".repeat(64) }] });
  const gone = { id: "11111111-1111-1111-1111-111111111111", name: "gone.txt" };
  await cluster.call("/batches/members?tag=first", { members: [{ id, name: "kept.txt" }, gone] });

  const page = await (await openBrowser(story, cluster))(undefined, "#/batches?tag=first");
  await sees(page, "Retention has removed 1 of 2 jobs: gone.txt");
  await visit(page, "#/batches?tag=second");
  await sees(page, "The inputs of 1 job are outdated");
  await sees(page, "job submit --update");
  await assertFits(page);
});
