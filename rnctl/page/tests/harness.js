// Starts `rnctl ui` (the program in RNCTL) and Chromium (in CHROMIUM, or from PATH).

/** @import { TestContext } from "node:test" */
/** @import { Browser, Locator, Page } from "playwright-core" */
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { chromium } from "playwright-core";

export const RNCTL = process.env.RNCTL ?? "rnctl";

/** Only a failing test waits this long. */
const PATIENCE = 90_000;

export const launch = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim(),
    // Playwright turns off Chromium's own use of the network; the rule covers what that leaves.
    args: ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });

/**
 * Serves the page until the test ends, and returns its address.
 * @type {(t: TestContext, host: string, browser?: string) => Promise<string>}
 */
export async function serve(t, host, browser) {
  const env = { ...process.env, BROWSER: browser };
  const rnctl = spawn(RNCTL, ["-H", host, "ui", ...(browser ? [] : ["--no-open"])], {
    env,
    stdio: ["ignore", "pipe", "inherit"],
  });
  t.after(() => rnctl.kill());
  for await (const line of createInterface(rnctl.stdout)) return line;
  throw new Error("rnctl ui has printed no address");
}

/**
 * Visits the page. That fails if a script throws, breaks the content security policy, or asks another server.
 * @type {(browser: Browser, url: string, steps: (page: Page) => Promise<void>) => Promise<void>}
 */
export async function visit(browser, url, steps) {
  const page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE);
  /** @type {string[]} */
  const faults = [];
  page.on("pageerror", (error) => faults.push(String(error.stack)));
  page.on(
    "console",
    (message) => message.type() === "error" && !message.text().includes("502") && faults.push(message.text()),
  );
  page.on("request", (request) => request.url().startsWith(url) || faults.push(request.url()));
  try {
    await page.goto(url);
    await steps(page);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(faults, await page.locator("body").innerText());
    throw error;
  } finally {
    await page.close();
  }
}

/** @type {(page: Page, view: string) => Promise<void>} */
export async function go(page, view) {
  await page.locator(`nav a[href="#${view}"]`).click();
  await page.locator(`.view[data-key="#${view}"]`).waitFor();
}

/**
 * Waits for an element with this text.
 * @type {(within: Page | Locator, selector: string, text: string | RegExp) => Promise<Locator>}
 */
export async function see(within, selector, hasText) {
  const element = within.locator(selector, { hasText }).first();
  await element.waitFor();
  return element;
}

/** @param {() => unknown} condition */
export async function until(condition) {
  const deadline = Date.now() + PATIENCE;
  while (!(await condition())) {
    assert(Date.now() < deadline, `never true: ${condition}`);
    await setTimeout(50);
  }
}
