// What the dashboard's tests share: Chromium, the demo's commands, and waiting for conditions.

/* global KeyboardEvent, document, location, scrollTo */

const assert = require("node:assert/strict");
const { execFile } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const { chromium } = require("playwright-core");

const WAIT_MAX_MS = 60000;
const FLAGS = [
  "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
  "--disable-component-update", "--disable-sync",
];
const PHONE = { viewport: { width: 375, height: 740 }, isMobile: true, hasTouch: true };

const { FLOTILLA_BIN, FLOTILLA_STATE, FLOTILLA_SCREENSHOTS, FLOTILLA_CHROMIUM } = process.env;
const { clusters } = JSON.parse(fs.readFileSync(FLOTILLA_STATE, "utf8"));
const origin = `http://${clusters[0].pd[0].http}`;
const run = promisify(execFile);

const flotilla = (...words) => run(FLOTILLA_BIN, [...words, "--state", FLOTILLA_STATE]);
const demo = (...words) => run(FLOTILLA_BIN, ["demo-ctl", "--state", FLOTILLA_STATE, ...words]);

async function set(cluster, key, value, listener = "resp") {
  const [host, port] = clusters.find(({ name }) => name === cluster).nodes[0][listener].split(":");
  const running = run("redis-cli", ["-h", host, "-p", port, "-x", "SET", key]);
  running.child.stdin.end(value);
  assert.equal((await running).stdout.trim(), "OK");
}

/** Repeats `check` until it does not throw, and returns its result. */
async function eventually(check) {
  const deadline = Date.now() + WAIT_MAX_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(200);
  }
}

/** Waits until the text of an element matches, and returns the match. */
function shows(locator, pattern) {
  return eventually(async () => {
    const text = (await locator.innerText()).replace(/\s+/g, " ");
    assert.match(text, pattern);
    return text.match(pattern);
  });
}

/** Goes to an address such as `nodes?cluster=east`, and waits for its view. */
async function visit(page, address) {
  await page.evaluate((hash) => (location.hash = hash), `#/${address}`);
  await page.locator(`[data-view=${address.split("?")[0]}] #view > *`).last()
    .waitFor({ state: "attached" });
  return page;
}

const answer = (page, label) => page.locator(`#answers dt:text-is("${label}") + dd`);
const link = (page, from, to) => page.getByRole("article", { name: `${from} to ${to}` });
const cluster = (page, name) => page.getByRole("article", { name: `Cluster ${name}` });
const chart = (card, title) => card.getByRole("group", { name: title });

/** The time and the first value that a chart's legend shows. An unknown value is null. */
async function legend(figure) {
  return figure.evaluate((element) => {
    const value = element.querySelector("data").getAttribute("value");
    const at = Date.parse(element.querySelector("time")?.dateTime);
    return { at, value: value === null ? null : Number(value) };
  });
}

/** Reads a chart with the keyboard, from its newest point back to the time `since`. */
async function readChart(figure, since) {
  await figure.press("End");
  // In one call, since a round trip to the browser for each point would take seconds.
  const points = await figure.evaluate((element, first) => {
    const read = [];
    for (;;) {
      const value = element.querySelector("data").getAttribute("value");
      const at = Date.parse(element.querySelector("time")?.dateTime);
      if (at < first) return read;
      if (!(at < (read[0]?.at ?? Infinity))) throw new Error("the chart starts too late");
      read.unshift({ at, value: value === null ? null : Number(value) });
      element.dispatchEvent(new KeyboardEvent("keydown", { key: "ArrowLeft" }));
    }
  }, since);
  await figure.blur();
  return points;
}

async function screenshot(page, name) {
  if (!FLOTILLA_SCREENSHOTS) return;
  await page.evaluate(() => scrollTo(0, 0));
  await page.screenshot({ path: path.join(FLOTILLA_SCREENSHOTS, `${name}.png`), fullPage: true });
}

async function assertFitsWidth(page) {
  const width = await page.evaluate(() => document.documentElement.scrollWidth);
  assert.ok(width <= page.viewportSize().width, `the page is ${width} px wide`);
}

function findChromium() {
  const candidates = process.env.PATH.split(path.delimiter).map((it) => path.join(it, "chromium"));
  const found = FLOTILLA_CHROMIUM ?? candidates.find((file) => fs.existsSync(file));
  assert.ok(found, "chromium is not on PATH: run `make setup-test`, or set FLOTILLA_CHROMIUM");
  return found;
}

/**
 * Runs `body` with a function that opens the dashboard. It fails if a page has a script error,
 * breaks its security policy, or sends a request to anything but PD.
 */
async function test(body) {
  const browser = await chromium.launch({ executablePath: findChromium(), args: FLAGS });
  const errors = [];
  const open = async (options = {}, prepare = async () => {}) => {
    const viewport = { width: 1280, height: 900 };
    const page = await browser.newPage({ viewport, timezoneId: "UTC", ...options });
    page.on("pageerror", (error) => errors.push(error.stack));
    page.on("console", (message) => {
      const isError = message.type() === "error" && !message.text().includes("net::ERR_");
      if (isError) errors.push(message.text());
    });
    page.on("request", (request) => {
      if (!request.url().startsWith(`${origin}/`)) errors.push(`a request to ${request.url()}`);
    });
    await prepare(page);
    await page.goto(`${origin}/?range=120`);
    return page;
  };
  try {
    await body(open);
    assert.deepEqual(errors, []);
  } catch (error) {
    console.error(error, errors);
    process.exitCode = 1;
  } finally {
    await browser.close();
  }
}

module.exports = {
  PHONE, answer, assertFitsWidth, chart, cluster, clusters, demo, eventually, flotilla, legend,
  link, origin, readChart, screenshot, set, shows, sleep, test, visit,
};
