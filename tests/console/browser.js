// Opens the console in the Chromium on PATH, or the one named by KV_CHROMIUM.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const DESKTOP = { width: 1280, height: 800 };
const PHONE = { width: 360, height: 740 };

export function launch() {
  const executablePath = process.env.KV_CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim();
  // Chromium must not contact anything but the nodes.
  const args = ["--disable-gpu", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
  return chromium.launch({ executablePath, args });
}

/** Fails the test if the console throws, violates its content security policy or contacts another origin. */
export async function open(test, browser, url, prepare = async () => {}) {
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true, locale: "en-US" });
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on(
    "console",
    (message) => /Content Security Policy|Trusted/.test(message.text()) && faults.push(message.text()),
  );
  page.on("request", (request) => new URL(request.url()).host === new URL(url).host || faults.push(request.url()));
  test.after(async () => {
    await context.close();
    assert.deepEqual(faults, []);
  });
  await prepare(page);
  await page.goto(url);
  return page;
}

export function click(scope, name) {
  return scope.getByRole("button", { name, exact: true }).click();
}

/** The text of each cell in the table with this label. */
export function rows(page, name) {
  const found = page.getByRole("region", { name, exact: true }).locator("tbody tr");
  return found.evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.textContent.trim())));
}

/** Checks accessibility and layout in both themes and at phone width. Saves screenshots into KV_SCREENSHOTS. */
export async function review(page, name) {
  await page.evaluate(axe.source);
  for (const [variant, colorScheme, viewport] of [
    ["phone", "light", PHONE],
    ["dark", "dark", DESKTOP],
    ["light", "light", DESKTOP],
  ]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(viewport);
    const { violations } = await page.evaluate(() => axe.run({ preload: false, runOnly: ["wcag2a", "wcag2aa"] }));
    await screenshot(page, `${name}-${variant}`);
    const found = violations.flatMap(({ help, nodes }) => nodes.map((node) => `${help}: ${node.html}`));
    assert.deepEqual(found, [], `${name}, ${variant}`);
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= viewport.width, `${name}, ${variant}: the page is ${width} px wide`);
  }
}

export async function screenshot(page, name) {
  const folder = process.env.KV_SCREENSHOTS;
  if (folder) await page.screenshot({ path: join(folder, `${name}.png`), fullPage: true, caret: "initial" });
}
