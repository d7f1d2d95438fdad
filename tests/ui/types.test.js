// The source is checked against the types of a real node's API, so a renamed field fails here.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import openapiTypes, { astToString } from "openapi-typescript";
import { Cluster, HERE } from "./cluster.js";

test("the source has the types of the API", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  const modules = join(HERE, "node_modules");
  mkdirSync(join(modules, ".cache"), { recursive: true });
  writeFileSync(
    join(modules, ".cache/openapi.d.ts"),
    astToString(await openapiTypes(await cluster.call("/openapi.json"))),
  );
  const { status, stdout } = spawnSync(join(modules, ".bin/tsc"), ["--project", HERE], { encoding: "utf8" });
  assert.equal(status, 0, stdout);
});
