// Real nodes, workers, a broker and a database for one story. Everything ends with the story.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const HERE = fileURLToPath(new URL(".", import.meta.url));
export const ROOT = join(HERE, "../..");
const program = (name) => join(process.env.CIRO_BIN_DIR ?? join(ROOT, "target/debug"), name);
export const cli = (...args) =>
  execFileSync(program("ciro-coordinator"), args, { encoding: "utf8", stdio: "pipe" }).trim();

/** The job types of every worker. `sh` runs its input. */
const JOB_TYPES = `
[jobs.sha256]
command = ["sha256sum"]
[jobs.sh]
command = ["sh"]
client_env = { GREETING = "hello" }
[jobs.frames]
command = ["sh", "-c", 'cd "$0" && exec sh', "{outputs}"]
`;

/** Waits until the condition gives a value. It may fail before. */
export async function until(what, condition, seconds = 90) {
  const deadline = Date.now() + seconds * 1000;
  for (let last; ; await pause(100)) {
    const value = await Promise.resolve()
      .then(condition)
      .catch((error) => void (last = error));
    if (value) return value;
    if (Date.now() > deadline) throw new Error(`not within ${seconds} s: ${what}`, { cause: last });
  }
}

/** A port from the counter that all scripts and tests share, so none is given twice before its server starts. */
export const freePort = async () =>
  Number(execFileSync("bash", ["-c", '. scripts/lib.sh && free_port port && echo "$port"'], { cwd: ROOT }));

export class Cluster {
  dir = mkdtempSync(join(tmpdir(), "ciro-ui-"));
  nodes = [];
  workers = [];
  /** By the ids of the workers. */
  workerProcesses = new Map();
  token = "";
  #processes = [];

  /** `story` has `after`, as a test has. `settings` are keys of the configuration, and `ofLast` those of the last node. */
  static async start(
    story,
    { nodes = 1, workers = 1, settings = {}, ofLast = {}, postgres = false, kafka = false } = {},
  ) {
    const cluster = new Cluster();
    story.after(() => cluster.#stop());
    if (postgres) settings.database_url = cluster.postgres("start", "--for", `${process.pid}`);
    if (kafka)
      Object.assign(settings, { "kafka.enabled": true, "kafka.bootstrap_servers": await cluster.#startBroker() });
    await cluster.#startNodes(nodes, settings, ofLast);
    if (settings["cluster.tokens"])
      cluster.token = await until("the first token", () => cluster.newToken("ops", "admin"));
    await Promise.all(Array.from({ length: workers }, () => cluster.addWorker()));
    return cluster;
  }

  #spawn(name, file, args) {
    const log = openSync(join(this.dir, `${name}.log`), "a");
    const child = spawn(program(file), args, { stdio: ["ignore", log, log] });
    this.#processes.push(child);
    return child;
  }

  async #stop() {
    const running = this.#processes.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => new Promise((resolve) => child.on("exit", resolve).kill("SIGKILL"))));
    if (this.hasPostgres) this.postgres("remove");
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 5 });
  }

  postgres(command, ...args) {
    this.hasPostgres = true;
    const options = { encoding: "utf8", stdio: "pipe" };
    return execFileSync(
      join(ROOT, "scripts/postgres.sh"),
      [command, "--dir", `${this.dir}-postgres`, ...args],
      options,
    ).trim();
  }

  async #startBroker() {
    const file = join(this.dir, "broker");
    this.#spawn("broker", "ciro-coordinator", ["dev-broker", "--address-file", file]);
    return (this.broker = await until("the broker listens", () => readFileSync(file, "utf8").trim()));
  }

  async #startNodes(count, settings, ofLast) {
    for (let number = 0; number < count; number++) {
      const [data, api, p2p] = [join(this.dir, `node-${number}`), await freePort(), await freePort()];
      const id = cli("identity", "--data-dir", data);
      this.nodes.push({
        id,
        data,
        api,
        p2p,
        url: `http://127.0.0.1:${api}`,
        address: `/ip4/127.0.0.1/tcp/${p2p}/p2p/${id}`,
      });
    }
    const keys = Object.entries({ "cluster.initial_members": this.nodes.map((node) => node.address), ...settings });
    for (const node of this.nodes) {
      const own = ["--data-dir", node.data, "--api-bind", `127.0.0.1:${node.api}`, "--p2p-port", `${node.p2p}`];
      node.process = this.#spawn(node.id, "ciro-coordinator", [
        "start",
        "-e",
        "test",
        ...own,
        ...[...keys, ...Object.entries(node === this.nodes.at(-1) ? ofLast : {})].flatMap(([key, value]) => [
          "--set",
          `${key}=${value}`,
        ]),
      ]);
    }
    for (const { id, url } of this.nodes)
      await until(`${url} is ready`, async () => (await fetch(`${url}/health/ready`)).ok).catch((cause) => {
        throw new Error(readFileSync(join(this.dir, `${id}.log`), "utf8"), { cause });
      });
  }

  newToken(name, rights) {
    return cli(`--local=${this.nodes[0].data}`, "token", "create", "--name", name, "--can", rights);
  }

  /** Returns its id when it is online. */
  async addWorker({ price = 0, slots = 4, label = "", more = "" } = {}) {
    const name = `worker-${this.workers.push(null)}`;
    const [file, data] = [join(this.dir, `${name}.toml`), join(this.dir, name)];
    writeFileSync(file, `[worker]\nmax_parallel_jobs = ${slots}\n${label && `name = "${label}"\n`}${JOB_TYPES}${more}`);
    const coordinators = this.nodes.flatMap((node) => ["--coordinator", node.address]);
    const child = this.#spawn(name, "ciro-worker", [
      "--config",
      file,
      "--data-dir",
      data,
      "--price",
      `${price}`,
      "--noop",
      ...coordinators,
    ]);
    const id = await until(
      `${name} is registered`,
      () => JSON.parse(readFileSync(join(data, "worker.json"))).worker_id,
    );
    await until(`${name} is online`, async () => (await this.call(`/workers/${id}`)).last_heartbeat_at);
    this.workers[this.workers.indexOf(null)] = id;
    this.workerProcesses.set(id, child);
    return id;
  }

  /** Calls the first node that runs. A request with a body is a POST. */
  async call(path, body, { token = this.token, method = body ? "POST" : "GET" } = {}) {
    const { url } = this.nodes.find((node) => !node.process.killed);
    const headers = {
      ...(token && { authorization: `Bearer ${token}` }),
      ...(body && { "content-type": "application/json" }),
    };
    const answer = await fetch(url + path, { method, headers, body: body && JSON.stringify(body) });
    if (!answer.ok) throw new Error(`${path}: ${await answer.text()}`);
    return answer.status === 204 ? null : answer.json();
  }

  submit(type, input, fields = {}, options = {}) {
    return this.call("/jobs", { type, payload: Buffer.from(input).toString("base64"), ...fields }, options);
  }

  /** Returns the job when it has ended. */
  async run(type, input, fields = {}, options = {}) {
    const { id } = await this.submit(type, input, { retry: { max_attempts: 1 }, ...fields }, options);
    return this.call(`/jobs/${id}?wait=terminal&timeout_secs=120`);
  }

  async submitMany(count, type, fields = {}) {
    const ids = [];
    while (ids.length < count) {
      const batch = Array(Math.min(2000, count - ids.length)).fill({ type, payload: "", ...fields });
      ids.push(...(await this.call("/jobs/batch", batch)).results.map(({ job }) => job.id));
    }
    return ids;
  }

  async leader() {
    return until("a leader", async () => {
      const { leader_id } = await this.call("/status");
      return this.nodes.find((node) => node.id === leader_id && !node.process.killed);
    });
  }
}
