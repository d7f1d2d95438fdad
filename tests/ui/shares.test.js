// A person who may only submit waits for a GPU.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { assertFits, follow, logIn, openBrowser, press, sees, visit } from "./browser.js";
import { Cluster, until } from "./cluster.js";

const NVIDIA_SMI = `#!/bin/sh
echo 'NVIDIA L4, 23034, 8.9, GPU-a'
echo 'NVIDIA L4, 23034, 8.9, GPU-b'
`;

const row = (page, name) => page.getByRole("row", { name }).first().waitFor();

test("a waiting person sees her turn, the free GPUs and, once that is public, who holds them", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0, settings: { "cluster.tokens": "required" } });
  writeFileSync(join(cluster.dir, "nvidia-smi"), NVIDIA_SMI, { mode: 0o755 });
  process.env.PATH = `${cluster.dir}:${process.env.PATH}`;
  await cluster.addWorker({ label: "attic" });
  const [alice, bob] = ["alice", "bob"].map((name) => ({ token: cluster.newToken(name, "submit") }));
  const sweep = await cluster.submit("sh", "exec sleep 600", { name: "sweep", resources: { gpus: 2 } }, alice);
  await until("the sweep runs", async () => (await cluster.call(`/jobs/${sweep.id}`)).state === "running");
  const { id } = await cluster.submit("sh", "", { name: "thesis", resources: { gpus: 1 } }, bob);
  await cluster.call("/shares/set", { client: "bob", gpus: 1 });

  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${id}`);
  await logIn(page, bob.token);
  await sees(page, "Both GPUs are in use, and this job is next");
  await row(page, /attic.*1 free GPU 0 of 2/);
  await follow(page, "See who holds the workers");
  await sees(page, "The cluster has 2 GPUs: 2 held, 0 free.");
  await sees(page, "You hold nothing, and your limit is 1 GPU.");
  await row(page, /thesis.*bob 1 GPU 0/);
  await sees(page, "The holdings of other clients are private.");
  await cluster.call("/shares/visibility", { public: true });
  await row(page, /alice 2/);
  assert.equal(await page.getByText("sweep").count(), 0);
  await page.setViewportSize({ width: 390, height: 800 });
  await assertFits(page);

  await press(page, "Log out");
  await logIn(page, cluster.token);
  await visit(page, "#/workers");
  assert.equal(await page.locator('td[data-name="Free GPUs"]').innerText(), "0");
  await cluster.call(`/jobs/${sweep.id}`, undefined, { method: "DELETE" });
});
