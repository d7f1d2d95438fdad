// A cluster with work of every kind, for stories and pictures that look at all pages.

import { Cluster, ROOT, cli, until } from "./cluster.js";

const TYPES = ["transcode", "embed", "train"].map((type) => `[jobs.${type}]\ncommand = ["sh"]\n`).join("");

const FAILS = `echo "Input #0, mov,mp4, from 'clip-0412.mov'" >&2; sleep 1; echo "moov atom not found" >&2; exit 1`;
const TRAINS = `for epoch in $(seq 900); do echo "epoch $epoch of 900" >&2; sleep 1; done`;

/** Returns the cluster, and the address of each page by its name. */
export async function busyCluster(story) {
  const cluster = await Cluster.start(story, {
    nodes: 3,
    workers: 0,
    postgres: true,
    kafka: true,
    settings: { "cluster.tokens": "required" },
  });
  const regions = { "eu-central": 120, "us-east": 150, "ap-south": 210 };
  const workers = await Promise.all(
    Object.entries(regions).map(([region, price]) =>
      cluster.addWorker({ price, label: `rig-${region}`, more: `${TYPES}[location]\nregion = "${region}"\n` }),
    ),
  );
  const [studio, lab] = ["studio", "lab"].map((name) => ({ token: cluster.newToken(name, "submit") }));
  await Promise.all(
    Array.from({ length: 24 }, (_, number) =>
      cluster.run("embed", "sleep 0.2; echo done", { name: `text-${number}.txt` }, lab),
    ),
  );
  const retry = { max_attempts: 3, initial_delay_ms: 600 };
  const [failed] = await Promise.all(
    [412, 413].map((number) =>
      cluster.run("transcode", FAILS, { name: `clip-0${number}.mov`, tags: ["nightly"], retry }, studio),
    ),
  );
  const completed = await cluster.run(
    "transcode",
    "echo 'frame=1440 fps=96' >&2; sleep 1; echo 1280x720",
    { name: "intro.mov", tags: ["nightly"] },
    studio,
  );
  const clips = await Promise.all(
    Array.from({ length: 14 }, (_, number) =>
      cluster.run("transcode", "echo done", { name: `clip-0${398 + number}.mov`, tags: ["nightly"] }, studio),
    ),
  );
  const stage = (type, name, parents, script = "") =>
    cluster.run(type, script, { name, tags: ["nightly"], after: parents.map(({ id }) => id) }, studio);
  const poster = await stage(
    "frames",
    "poster",
    clips,
    `cp '${ROOT}/docs/images/cluster.png' poster.png; seq 9 >scenes.csv`,
  );
  const film = await stage("transcode", "film.mp4", [poster, await stage("embed", "index", [...clips, failed])]);
  const running = await Promise.all(
    [1, 2, 3, 4].map((number) => cluster.submit("train", TRAINS, { name: `fold-${number}`, timeout_secs: 3600 }, lab)),
  );
  const [waiting] = await cluster.submitMany(12, "train", { requirements: { min_gpu_memory_gb: 80 } });
  cli("kafka", "produce", "--bootstrap", cluster.broker, "--type", "sha256", "--payload", "from Kafka");
  await until("the history has counts", async () => (await cluster.call("/history/stats")).rows.length);
  const pages = {
    overview: "#/",
    jobs: "#/jobs?tab=all",
    failures: "#/jobs?tab=failed",
    "job-failed": `#/jobs/${failed.id}`,
    "job-completed": `#/jobs/${completed.id}`,
    "job-running": `#/jobs/${running[0].id}`,
    "job-waiting": `#/jobs/${waiting}`,
    "job-files": `#/jobs/${poster.id}`,
    pipeline: `#/jobs/${film.id}`,
    log: `#/jobs/${running[0].id}?log=whole`,
    batches: "#/batches",
    batch: "#/batches?tag=nightly",
    search: "#/search?text=clip-041",
    submit: "#/submit",
    workers: "#/workers",
    worker: `#/workers/${workers[0]}`,
    cluster: "#/cluster",
    connections: "#/connections",
    history: "#/history?range=day",
    access: "#/access",
  };
  return { cluster, pages, lab };
}
