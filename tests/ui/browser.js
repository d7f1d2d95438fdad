// Chromium for one story. The story fails on an error in the page, a violation of its policy, or a request to a host
// that is no member.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { basename, delimiter, join } from "node:path";
import { chromium } from "playwright-core";
import { ROOT } from "./cluster.js";

const onPath = process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium"));
const executablePath = process.env.CIRO_CHROMIUM ?? onPath.find(existsSync);

/** Chromium logs every refused or failed request, and the page expects some. */
const EXPECTED = /^Failed to load resource/;

export const launch = () => chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP ui.test 127.0.0.1"] });

export async function openBrowser(story, cluster, { hosts = [], ...options } = {}) {
  const browser = await launch();
  const context = await browser.newContext({ viewport: { width: 1400, height: 900 }, ...options });
  const [faults, members] = [[], [...hosts, ...cluster.nodes.map((node) => new URL(node.url).host)]];
  context.setDefaultTimeout(60000);
  context.on("weberror", (fault) => faults.push(fault.error().stack));
  context.on("console", (line) => line.type() === "error" && !EXPECTED.test(line.text()) && faults.push(line.text()));
  context.on("request", (request) => {
    const { protocol, host } = new URL(request.url());
    if (protocol !== "blob:" && !members.includes(host)) faults.push(`a request to ${request.url()}`);
  });
  if (process.env.CIRO_UI_FROM_DISK) {
    await context.route("**/ui/*", (route) =>
      route.fulfill({ path: join(ROOT, "src/api/ui", basename(route.request().url())) }),
    );
  }
  story.after(async () => {
    await browser.close();
    assert.deepEqual(faults, []);
  });
  return async (url = cluster.nodes[0].url, hash = "") => {
    const page = await context.newPage();
    await page.goto(`${url}/${hash}`);
    return page;
  };
}

export const short = (id) => id.slice(-8);
export const sees = (scope, text) => scope.getByText(text).filter({ visible: true }).first().waitFor();
export const card = (page, name) => page.locator(".card", { has: page.getByRole("heading", { name }) });
export const follow = (scope, name) => scope.getByRole("link", { name }).first().click();
export const press = (scope, name) => scope.getByRole("button", { name }).first().click();

/** Clicks a button, and agrees to its question. */
export async function confirm(page, button, label) {
  await button.click();
  await press(page.getByRole("dialog"), label);
}

export async function logIn(page, token) {
  await page.getByLabel("Token").fill(token);
  await press(page, "Log in");
  await page.getByRole("button", { name: "Log out" }).waitFor();
}

export async function search(page, text) {
  await page.getByRole("searchbox").fill(text);
  await page.keyboard.press("Enter");
}

/** Opens a page of the UI, and waits for its data. */
export async function visit(page, hash) {
  await page.evaluate((wanted) => (location.hash = wanted), hash);
  await page.waitForFunction(() => document.querySelector(".page")?.dataset.key === location.hash);
}

export async function assertFits(page) {
  const beyond = await page.evaluate(() =>
    [...document.querySelectorAll("main *")]
      .filter((element) => !element.closest(".hidden, .clip, .clamp, .wide > *, pre"))
      .filter(
        (element) =>
          element.getBoundingClientRect().right >
          (element.parentElement.closest(".card") ?? document.body).getBoundingClientRect().right + 1,
      )
      .map((element) => element.outerHTML.slice(0, 100)),
  );
  assert.deepEqual(beyond.slice(0, 3), [], `${page.url()} at a width of ${page.viewportSize().width}`);
  assert.ok(
    await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
    `${page.url()} scrolls sideways`,
  );
}
