// Stories about runs, Python functions, and the way into the page through `ciro ui`.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { assertFits, card, confirm, follow, openBrowser, press, search, sees, short, visit } from "./browser.js";
import { Cluster, ROOT, cli, freePort, until } from "./cluster.js";

const SDK = join(ROOT, "sdk/python");
const INSTALL = '. scripts/lib.sh && python_tools ui aiohttp==3.13.2 "$0"';
const PYTHON = join(execFileSync("bash", ["-c", INSTALL, SDK], { cwd: ROOT, encoding: "utf8" }), "python");
const MINOR = execFileSync(PYTHON, ["-c", "import sys; print(sys.version_info.minor)"], { encoding: "utf8" }).trim();

const JOB_TYPES = `
[jobs.saving]
command = ["sh", "-c", 'cd "$0" && exec sh', "{outputs}"]
checkpoints = true
[jobs.python3_${MINOR}]
command = ["${PYTHON}", "-S", "{files}/.ciro-packages/ciro_runner.py", "{files}", "{outputs}"]
`;

/** The variables of a person with the Python package, and with no settings but these. */
const variables = (cluster, more) => ({
  PATH: process.env.PATH,
  HOME: cluster.dir,
  PYTHONPATH: join(SDK, "src"),
  PYTHONDONTWRITEBYTECODE: "1",
  ...more,
});

/** Starts `ciro ui`, and returns it with its link. */
async function startUi(story, env, ...args) {
  const ui = spawn(PYTHON, ["-m", "ciro", "ui", ...args], { env, stdio: ["ignore", "pipe", "inherit"] });
  story.after(() => ui.kill());
  for await (const link of createInterface(ui.stdout)) return { ui, link };
  throw new Error("ciro ui has printed no link");
}

/** The script runs in the outputs of a job that has the shape of a run. */
function submitRun(cluster, name, script, options, more = {}) {
  const run = { project: "demo", command: "python train.py --lr 0.1" };
  const fields = { name, run, save_every_secs: 600, save_grace_secs: 5, retry: { exit_is_final: true } };
  return cluster.submit("saving", `mkdir -p project home .ciro-own; ${script}`, { ...fields, ...more }, options);
}

async function downloaded(page, name) {
  const button = page.getByRole("row", { name }).getByRole("button", { name: "↓" });
  const [download] = await Promise.all([page.waitForEvent("download"), button.click()]);
  return [download.suggestedFilename(), readFileSync(await download.path(), "utf8")];
}

const listed = (page) => page.locator(".files button.link").allInnerTexts();

test("a run shows its command, one log and its own files, and is not offered for a second payment", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ more: JOB_TYPES });
  const script = String.raw`
    mkdir project/out; echo weights >project/out/model.pt; echo note >home/note; echo up >up.txt
    echo log >ciro-output.log; echo own >.ciro-own/state; echo x >"project/$(printf '<img src=x>\342\200\256txt.exe')"
    printf '\033[32mstart\033[0m\033]0;title\007\r\n 10%%\r 50%%\r100%%\r\033[K\r\n'; sleep 1; echo warning >&2; sleep 1
    printf 'outer 1\n\rinner 1\033[A\router 2\n\rinner 2\r\r\n'`;
  const done = await submitRun(cluster, "brave-owl", script);
  const failed = await submitRun(cluster, "sad-owl", "echo best >project/best.pt; touch .ciro-save; exit 3");
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${done.id}`);
  await sees(page, "python train.py --lr 0.1");
  await sees(page, "ciro fetch brave-owl");
  await sees(page, "inner 2");
  assert.equal(await page.locator("pre.log").textContent(), "start\n100%\nwarning\nouter 2\ninner 2\n");
  const names = ["ciro-output.log", "ciro-home/note", "<img src=x>\ufffdtxt.exe", "out/model.pt", "ciro-parent/up.txt"];
  assert.deepEqual(await listed(page), names);
  assert.deepEqual(await downloaded(page, "out/model.pt"), ["model.pt", "weights\n"]);
  assert.match(await page.locator("dl").first().innerText(), /Project\s+demo\s+Exit code\s+0/);
  await page.setViewportSize({ width: 420, height: 900 });
  await assertFits(page);

  await visit(page, `#/jobs/${failed.id}`);
  await sees(page, "ciro run --from sad-owl");
  assert.deepEqual(await downloaded(page, "best.pt"), ["best.pt", "best\n"]);
  assert.match(await page.locator("dl").first().innerText(), /Exit code\s+3/);
  assert.equal(await page.getByText(/^(Run again|Retry job)$/).count(), 0);
  const { saved } = await cluster.call(`/jobs/${failed.id}`);
  const { files } = await cluster.call("/files");
  assert.equal(files.find((file) => file.sha256 === saved.sha256).spare, false, "a look must not count as a fetch");

  await visit(page, "#/jobs?tab=all");
  await sees(page.getByRole("row", { name: "sad-owl" }), "run of demo");
  await sees(page.getByRole("row", { name: "brave-owl" }), "python train.py --lr 0.1");
  await press(page, "Retry all that match");
  await sees(page, "Nothing was retried, because that includes 1 run");
  await visit(page, `#/submit?again=${failed.id}`);
  await sees(page, "This form cannot repeat a run");
});

test("the large files of a run are listed from its last checkpoint, without reading them", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ more: JOB_TYPES });
  const { id } = await submitRun(cluster, "big", "truncate -s 300M project/model.pt; echo 0.9 >project/score");
  const page = await (await openBrowser(story, cluster))(undefined, "#/");
  let received = 0;
  page.on("response", (answer) => (received += Number(answer.headers()["content-length"] ?? 0)));
  await until("the run has completed", async () => (await cluster.call(`/jobs/${id}`)).saved.final);
  await visit(page, `#/jobs/${id}`);
  await sees(page, "also those above 256 MiB");
  assert.deepEqual(await listed(page), ["model.pt", "score"]);
  assert.deepEqual(await downloaded(page, "score"), ["score", "0.9\n"]);
  assert.ok(received < 2 ** 24, `${received} bytes were read`);
});

test("a sweep is one table, and a run's page leads to its model and its log while its worker is off", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  const worker = cluster.workerProcesses.get(await cluster.addWorker({ more: JOB_TYPES }));
  const member = (name, values, script) =>
    submitRun(cluster, name, script, {}, { tags: ["nets"], sweep: { name: "nets", values } });
  const end = (fields) => `echo '${JSON.stringify(fields)}' >.ciro-end`;
  const many = "mkdir project/a; for n in $(seq 520); do echo >project/a/$n; done; echo best >project/model.pt";
  const log = "(seq 9000; echo last words) >ciro-output.log";
  const parts = [
    { exit_code: 0, seconds: 1, metrics: { loss: 0.1 } },
    { exit_code: 3, seconds: 1 },
  ];
  const first = await member(
    "nets.1",
    [["lr=<b>1"]],
    `${many}; ${log}; ${end({ exit_code: 0, metrics: { loss: 0.5 } })}`,
  );
  await member("nets.2", [["lr=2"], ["lr=3"]], `${end({ exit_code: 3, parts })}; exit 3`);
  const page = await (await openBrowser(story, cluster))(undefined, "#/batches?tag=nets");
  const rows = async () =>
    (await card(page, "Results").locator("tbody tr").allInnerTexts()).join("|").replace(/\s+/g, " ");
  await until("the table has all numbers", async () =>
    /<b>1 .*completed.* 0.5\|2 .*completed.* 0.1\|3 .*failed/.test(await rows()),
  );
  await press(page, "loss");
  assert.match(await rows(), /^2 .*\|<b>1 .*\|3 /);
  await page.setViewportSize({ width: 420, height: 900 });
  await assertFits(page);
  const heading = (cell) => getComputedStyle(cell, "::before").content;
  assert.match(await page.locator('td[data-name="loss"]').first().evaluate(heading), /loss/);

  worker.kill("SIGKILL");
  await visit(page, `#/jobs/${first.id}`);
  await press(page, "List more files");
  await page.getByLabel("Find a file").fill("MODEL");
  assert.deepEqual(await downloaded(page, "model.pt"), ["model.pt", "best\n"]);
  await sees(card(page, "Log"), "last words");
});

test("runs of a long command show where they differ, and are found by that", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  for (const rate of ["0.1", "0.01"]) {
    const run = { project: "vision", command: `python train.py --data images --epochs 100 --warmup 5 --lr ${rate}` };
    await submitRun(cluster, `rate-${rate}`, "", {}, { run });
  }
  const page = await (await openBrowser(story, cluster))(undefined, "#/jobs?tab=all&search=vision");
  await sees(page.getByRole("row", { name: "rate-0.01" }), "python train.py … --lr 0.01");
  await search(page, "--lr 0.01");
  await sees(page.getByRole("heading", { level: 1 }), "rate-0.01");
});

test("a function that has raised is not shown as completed, and its page has the files that it wrote", async (story) => {
  const cluster = await Cluster.start(story, { workers: 0 });
  await cluster.addWorker({ more: JOB_TYPES });
  const program = `
import ciro, contextlib, pathlib
def train(fails):
    pathlib.Path("models/best.txt").write_text("weights")
    if fails:
        raise ValueError("diverged")
    pathlib.Path("score.txt").write_text("0.9")
    return {"z": b"first", "2": pathlib.Path("score.txt"), "1": b"last", "NaN": float("nan")}
with ciro.Client() as client:
    for fails in (True, False):
        with contextlib.suppress(ValueError):
            client.function(writes=["models"])(train).remote(fails)
`;
  const env = variables(cluster, { CIRO_NODE: cluster.nodes[0].url });
  execFileSync(PYTHON, ["-c", program], { env, cwd: execFileSync("mktemp", ["-dp", cluster.dir]).toString().trim() });
  const [returned, raised] = (await cluster.call("/jobs?state=all&order=newest")).jobs;
  const page = await (await openBrowser(story, cluster))(undefined, `#/jobs/${raised.id}`);
  assert.deepEqual(await downloaded(page, "models/best.txt"), ["best.txt", "weights"]);
  assert.match(await page.locator("h1 .state.bad").innerText(), /raised/);
  assert.equal(await page.locator("main .state", { hasText: "completed" }).count(), 0);

  await visit(page, `#/jobs/${returned.id}`);
  assert.deepEqual(await downloaded(page, "score.txt"), ["score.txt", "0.9"]);
  assert.deepEqual(await listed(page), ["score.txt", "models/best.txt", ".ciro-results"]);
});

test("an invited person enters with `ciro ui`, in two tabs, and stays there when a node dies", async (story) => {
  const cluster = await Cluster.start(story, { nodes: 3, workers: 0, settings: { "cluster.tokens": "required" } });
  const port = await freePort();
  const open = await openBrowser(story, cluster, { hosts: [`127.0.0.1:${port}`] });
  const line = cli(`--local=${cluster.nodes[0].data}`, "invite", "ben", "--client-only");
  const direct = await open();
  await direct.getByLabel("Token").fill(line);
  await press(direct, "Log in");
  await sees(direct, "This is an invitation");
  await direct.close();

  const env = variables(cluster);
  execFileSync(PYTHON, ["-m", "ciro", "login", "-"], { env, input: line, stdio: "pipe" });
  const { url, token } = JSON.parse(readFileSync(join(cluster.dir, ".config/ciro-coordinator/login")));
  const { id } = await submitRun(cluster, "brave-owl", "", { token });
  const { ui, link } = await startUi(story, env, "brave-owl", "--port", `${port}`);
  const [origin, entry] = [new URL(link).origin, link.split("/").at(-1)];
  const pages = [await open(origin, entry)];
  await sees(pages[0], "python train.py");
  assert.equal(pages[0].url(), `${origin}/#/jobs/${id}`);
  await pages[0].reload();
  pages.push(await open(origin, entry), await open(origin, `#/jobs/${id}`));
  for (const page of pages) await sees(page, "python train.py");
  const kept = JSON.stringify(await pages[0].context().storageState());
  assert.ok(!kept.includes(token) && kept.includes('"cookies":[]'), kept);

  const hosts = new Set();
  pages[0].on("request", (request) => hosts.add(new URL(request.url()).origin));
  cluster.nodes.find((node) => url.endsWith(`:${node.api}`)).process.kill("SIGKILL");
  await cluster.leader();
  await press(pages[0], "Cancel job");
  await press(pages[0].getByRole("dialog"), "Cancel job");
  await sees(pages[0].getByRole("heading", { level: 1 }), "cancelled");
  assert.deepEqual([...hosts], [origin]);

  ui.kill("SIGINT");
  await once(ui, "exit");
  const next = await startUi(story, env, "--port", `${port}`);
  await sees(await open(origin, entry), "this link was used already");
  await follow(await open(origin, next.link.split("/").at(-1)), "Jobs");
  await sees(pages[1], "python train.py");
});

test("every button that changes the cluster works through `ciro ui`", async (story) => {
  const cluster = await Cluster.start(story, { nodes: 3, kafka: true, settings: { "cluster.tokens": "required" } });
  const port = await freePort();
  const open = await openBrowser(story, cluster, { hosts: [`127.0.0.1:${port}`] });
  const env = variables(cluster, { CIRO_NODE: cluster.nodes[0].url, CIRO_TOKEN: cluster.token });
  const { link } = await startUi(story, env, "--port", `${port}`);
  const page = await open(new URL(link).origin, link.split("/").at(-1));
  await sees(page, "Overview");

  /** Each of the paths must get a request that changes something, and that is accepted. */
  async function changes(button, answer, ...paths) {
    const isChange = (found) => found.request().method() !== "GET" && !found.url().includes("dry_run");
    const isAt = (path) => (found) => isChange(found) && path.test(new URL(found.url()).pathname);
    const answers = Promise.all(paths.map((path) => page.waitForResponse(isAt(path))));
    await (answer ? confirm(page, button, answer) : button.click());
    for (const found of await answers) assert.ok(found.ok(), `${found.url()}: ${found.status()}`);
  }
  const button = (name, scope = page) => scope.getByRole("button", { name }).first();
  const hasFailed = (id) => cluster.call(`/jobs/${id}?wait=terminal&timeout_secs=120`);

  await visit(page, "#/submit");
  await page.getByLabel("Type").fill("sh");
  await page
    .getByLabel("Input files")
    .setInputFiles({ name: "a", mimeType: "text/plain", buffer: Buffer.from("sleep 600 #".padEnd(1 << 20)) });
  await changes(button("Submit job"), null, /^\/files\/\w+\/upload$/, /^\/jobs(\/batch)?$/);
  await changes(button("Cancel job"), "Cancel job", /^\/jobs\/[\w-]+$/);
  for (const [hash, name] of [
    ["#/jobs?tab=waiting", "Cancel all that match"],
    ["#/batches?tag=a", "Cancel the rest"],
  ]) {
    await cluster.submit("render", "", { tags: ["a"] });
    await visit(page, hash);
    await changes(button(name), "Cancel 1 job", /^\/jobs\/cancel$/);
  }
  const waiting = await cluster.submit("render", "");
  await visit(page, "#/jobs?tab=waiting");
  await page.getByLabel(`Select job ${short(waiting.id)}`).check();
  await changes(button("Cancel 1 selected"), "Cancel 1 job", /^\/jobs\/cancel$/);

  const { id } = await cluster.run("sh", "exit 3", { tags: ["b"] });
  for (const [hash, name] of [
    ["#/jobs?tab=failed", "Retry all that match"],
    ["#/batches?tag=b", "Retry failed jobs"],
  ]) {
    await visit(page, hash);
    await changes(button(name), "Retry 1 job", /^\/jobs\/retry$/);
    await hasFailed(id);
  }
  await visit(page, `#/jobs/${id}`);
  await changes(button("Retry job"), null, /\/retry$/);
  await hasFailed(id);
  await visit(page, `#/jobs/${(await cluster.run("sh", "", { after: [id] })).id}`);
  await changes(button("Retry 1 failed job before it"), null, /\/retry$/);

  await visit(page, `#/workers/${cluster.workers[0]}`);
  await changes(button("Drain"), null, /\/drain$/);
  await changes(button("Resume"), "Resume", /\/resume$/);
  await visit(page, "#/access");
  await page.getByLabel("Name").fill("viewer");
  await page.getByLabel("read").check();
  await changes(button("Create token"), null, /^\/tokens$/);
  await changes(button("Revoke", card(page, "Tokens").getByRole("row", { name: "viewer" })), "Revoke", /^\/tokens\//);

  writeFileSync(join(cluster.dir, "records"), '{"wrong": 1}\n'.repeat(2));
  cli("kafka", "produce", "--bootstrap", cluster.broker, "--lines", join(cluster.dir, "records"));
  await visit(page, "#/connections");
  await changes(button("Drop"), "Drop", /dead-letter-queue\/[^/]+$/);
  await until("one letter is left", async () => (await page.getByRole("button", { name: "Replay" }).count()) === 1);
  await changes(button("Replay"), null, /\/replay$/);
  await visit(page, "#/cluster");
  await changes(button("Make leader"), "Make leader", /transfer-leadership$/);
});
