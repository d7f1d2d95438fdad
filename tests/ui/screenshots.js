// Takes pictures of a busy cluster: those of the manual, or with a directory every page in every size.

import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { logIn, openBrowser, visit } from "./browser.js";
import { busyCluster } from "./busy.js";
import { ROOT } from "./cluster.js";

const directory = process.argv[2];
const ends = [];
const story = { after: (end) => ends.unshift(end) };

/** Waves of jobs, so that the charts have points. */
async function work({ cluster, lab }, seconds) {
  for (let second = 0; second < seconds; second++) {
    for (let job = 0; job < 3 + 2.5 * Math.sin(second / 12); job++)
      await cluster.submit("embed", "sleep 1.5", { name: `text-${second}-${job}.txt` }, lab);
    await pause(1000);
  }
}

async function pictureOfBids(page, address) {
  await page.setViewportSize({ width: 1100, height: 900 });
  await visit(page, address);
  await page.getByText("Standard error").waitFor();
  const market = page.locator("section", { has: page.getByRole("heading", { name: "Market" }) }).last();
  await market.screenshot({ path: join(ROOT, "docs/images/bids.png") });
}

try {
  const busy = await busyCluster(story);
  await work(busy, directory ? 35 : 150);
  const page = await (await openBrowser(story, busy.cluster))();
  await logIn(page, busy.cluster.token);
  const views = directory
    ? [
        [1400, "light"],
        [1400, "dark"],
        [420, "light"],
        [420, "dark"],
      ]
    : [[1400, "light"]];
  if (!directory) await pictureOfBids(page, busy.pages["job-completed"]);
  for (const name of directory ? Object.keys(busy.pages) : ["overview", "job-failed", "batch", "cluster"]) {
    await visit(page, busy.pages[name]);
    // The log comes after the rest.
    if (name === "job-files") await page.locator("img.preview").waitFor();
    if (/job-(failed|completed|running)|log/.test(name)) await page.getByText("Standard error").waitFor();
    for (const [width, colorScheme] of views) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme });
      const path = directory
        ? join(directory, `${name}-${width}-${colorScheme}.png`)
        : join(ROOT, "docs/images", `${name}.png`);
      await page.screenshot({ path, fullPage: !!directory });
      console.log(path);
    }
  }
} finally {
  for (const end of ends) await end();
}
