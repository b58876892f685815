// Two regions: healthy, cut for 15 s, catching up, and then one of them is lost.

/* global MutationObserver, document */

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const {
  answer, chart, cluster, demo, eventually, legend, link, origin, readChart, screenshot, set,
  shows, sleep, test, visit,
} = require("./browser.js");
const { assertOverviewFits } = require("./layout.js");

const CUT_SECONDS = Number(process.env.FLOTILLA_DASHBOARD_CUT_SECONDS ?? 15);
const LAG_ERROR_MAX_SECONDS = 2;
const LAG_UPDATES_CHECKED = 3;
const [LARGE_WRITES, LARGE_BYTES] = [60, 256 << 10];
const HOSTILE = "<img src=x onerror=alert(1)>\"'`</h3><script>alert(2)</script>";

const stake = (page, n) => page.locator(".stake").nth(n);
const lagChart = (page, from, to) => chart(link(page, from, to), "Lag (log scale)");

/** The headline, the link's card and its chart agree after every change of the headline. */
async function checkOneLag(page) {
  const figures = await page.evaluateHandle(() => []);
  const observer = await figures.evaluateHandle((seen) => {
    const headline = document.querySelector("h1");
    const started = new MutationObserver(() => {
      const [, lag, from, to] = headline.textContent.match(/Worst lag (.+) (\w+)→(\w+)/) ?? [];
      const card = document.querySelector(`[aria-label="${from} to ${to}"]`);
      const text = (part) => card.querySelector(part).textContent;
      if (card && headline.textContent.startsWith("All links live")) {
        seen.push([lag, text(".value"), text(".lag data")]);
      }
    });
    started.observe(headline, { subtree: true, childList: true, characterData: true });
    return started;
  });
  const seen = () => figures.jsonValue();
  await eventually(async () => assert.ok((await seen()).length >= LAG_UPDATES_CHECKED));
  // After a change of the view, a card has no chart until the history has arrived.
  await observer.evaluate((it) => it.disconnect());
  for (const [lag, ...others] of await seen()) assert.deepEqual(others, [lag, lag]);
}

/** The demo is younger than an hour, so the charts of that range start with its first sample. */
async function checkChartsAreFilled(page) {
  await page.goto(`${origin}/?range=3600#/replication`);
  const figure = lagChart(page, "east", "west");
  await eventually(async () => {
    const { start, series } = await (await page.request.get(`${origin}/api/v1/history`)).json();
    const firsts = series.map(({ values }) => values.findIndex((it) => it !== null));
    const empty = Math.min(...firsts.filter((n) => n >= 0));
    assert.ok(empty > 0);
    await figure.press("Home");
    assert.equal((await legend(figure)).at, (start + empty) * 1000);
  });
  await page.goto(`${origin}/?range=120#/replication`);
}

async function healthy(page) {
  await shows(page.locator("h1"), /^All links live/);
  assert.match(await page.title(), /^✓ east/);
  await shows(stake(page, 0), /east is lost now .* at stake Within the RPO .*Safe time: west/);
  assert.doesNotMatch(await stake(page, 0).innerText(), / ago/, "an age to mistake for the lag");
  for (const [from, to] of [["east", "west"], ["west", "east"]]) {
    const card = link(page, from, to);
    await shows(card, /live .*Lag \d+ ms .*Safe time \d\d:\d\d:\d\d .*Throughput [1-9]/);
    await shows(lagChart(page, from, to), /Half round trip 30 ms RPO 5 s/);
    // The demo delays each packet by 30 ms.
    await shows(chart(card, "Delivery time by stage"), /Network (2[89]|[3-5]\d) ms/);
  }
  await checkOneLag(page);
  await visit(page, "nodes");
  for (const name of ["east", "west"]) {
    await shows(cluster(page, name), /Commands [1-9]\d+.*Write p99 \d.*Disk free \d.*Version \d/);
    await shows(cluster(page, name), /Stored Disk free .* s [\d.]+ \w*B [\d.]+ \w*B/);
  }
  await visit(page, "overview");
  await shows(page.locator("#diagram"), /live \d+ ms live \d+ ms/);
  await shows(answer(page, "Writes"), /^Writes to default go to east and west/);
  await shows(answer(page, "Data loss"), /only those within the lag are at risk/);
  await shows(answer(page, "Next step"), /^Nothing to do/);
  await assertOverviewFits(page);
  await screenshot(page, "healthy");
  await visit(page, "replication");
}

/** Returns when the link from east to west was cut, which is known to within `errorMs`. */
async function cut(page) {
  const before = Date.now();
  await demo("cut", "east", "west");
  const errorMs = (Date.now() - before) / 2;
  await demo("cut", "west", "east");
  await set("east", "secret-key", "secret-value-1");
  await set("west", "secret-key", "secret-value-2");
  // A backlog of many batches that cannot be compressed, so that catching up has a pace.
  for (let n = 1; n <= LARGE_WRITES; n += 1) {
    await set("east", `large:${n}`, randomBytes(LARGE_BYTES));
    await sleep(Math.max(0, before + (CUT_SECONDS * 1000 * n) / LARGE_WRITES - Date.now()));
  }
  await shows(page.locator("h1"), /^east cannot reach west/);
  await shows(stake(page, 0), /[\d.]+ s of writes at stake Beyond the RPO/);
  await shows(link(page, "east", "west"), /disconnected .*Backlog [1-9].*Backlog limit in \d/);
  await shows(link(page, "west", "east"), /unknown .*Lag unknown Safe time \d/);
  assert.equal((await legend(lagChart(page, "west", "east"))).value, null);
  await visit(page, "overview");
  await shows(page.locator("#diagram"), /disconnected .*\d s unknown/);
  await shows(answer(page, "Data loss"), /^Recent writes to default are at risk/);
  await screenshot(page, "cut");
  await visit(page, "replication");
  return { at: before + errorMs, errorMs };
}

async function catchUp(page) {
  await demo("wan", "east", "west", "--rate", "10mbit");
  await demo("heal");
  await shows(link(page, "east", "west"), /catching up .*Caught up in (\d|< 1)/);
  await screenshot(page, "catching-up");
  await demo("wan", "east", "west", "--rate", "none");
}

/** The demo's clients write every 20 ms, so the true lag is the time since the cut. */
async function checkChartedLag(page, { at, errorMs }) {
  await page.reload();
  await shows(lagChart(page, "east", "west"), /Lag \d.* RPO 5 s/);
  const all = await readChart(lagChart(page, "east", "west"), at);
  const points = all.filter((point) => point.at < at + CUT_SECONDS * 1000);
  const known = points.filter(({ value }) => value !== null);
  assert.equal(points.length, CUT_SECONDS);
  assert.equal(known.length, CUT_SECONDS, `the chart has gaps: ${JSON.stringify(points)}`);
  const error = Math.max(...known.map((point) => Math.abs(point.value - (point.at - at) / 1000)));
  console.log(`the charted lag is within ${error.toFixed(2)} s of the truth in ${known.length} `
    + `points; the time of the cut is known to ${errorMs} ms`);
  assert.ok(error <= LAG_ERROR_MAX_SECONDS, `cut at ${at}: ${JSON.stringify(points)}`);
}

async function recovered(page, { at }) {
  await shows(page.locator("h1"), /^All links live/);
  await shows(page.locator("#conflicts"), /(register|floor) a later .* (east|west) 1 /);
  await visit(page, "events");
  await shows(page.locator("#events"), /link to west is live.*link to west is disconnected/);
  // What west recorded during the cut has been copied since.
  await shows(page.locator("#events"), /west The link to east is disconnected/);
  const series = await (await page.request.get(`${origin}/api/v1/history?range=300`)).json();
  const lag = series.series.find((it) => it.cluster === "west" && it.name === "lag_seconds");
  assert.ok(lag.values[Math.floor(at / 1000) + CUT_SECONDS - series.start] > CUT_SECONDS - 5);
  for (const route of ["overview", "history", "events"]) {
    const text = await (await page.request.get(`${origin}/api/v1/${route}`)).text();
    assert.doesNotMatch(text, /secret|large:|demo:/, route);
  }
  await screenshot(page, "recovered");
}

/** PD refuses such names, so they are put into its answers on the way to the page. */
async function hostileName(open) {
  const page = await open({}, (it) => it.route("**/api/v1/**", async (route) => {
    const response = await route.fetch();
    const name = JSON.stringify(HOSTILE).slice(1, -1);
    await route.fulfill({ response, body: (await response.text()).replaceAll("east", name) });
  }));
  for (const [view, parts] of Object.entries({
    overview: ["#answers", "#cluster", "#diagram", "#recent"],
    replication: ["#stakes", "#links"],
    nodes: ["#clusters"],
    "namespaces?name=default": ["#namespaces", "#groups table"],
    "events?problems=all": ["#consequences", "#events"],
  })) {
    await visit(page, view);
    for (const part of parts) {
      await shows(page.locator(part).first(), /<img src=x onerror=alert\(1\)>/);
    }
    assert.equal(await page.locator("main img, main script").count(), 0);
  }
  await screenshot(page, "hostile-name");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await page.close();
}

async function regionLost(page, open) {
  await demo("kill", "west");
  const killedAt = Date.now();
  await hostileName(open);
  await visit(page, "replication");
  await shows(page.locator("h1"), /^east cannot reach west/);
  const [, time] = await shows(stake(page, 1), /west does not answer.* after .*?([\d:]{8}) at stake/);
  const day = 86400000;
  const before = (killedAt - Date.parse(`1970-01-01T${time}Z`)) % day;
  assert.ok(before < 10000, `the safe time ${time} is ${before} ms before the loss`);
  await visit(page, "nodes");
  await shows(cluster(page, "west"), /unknown .*Commands – /);
  // East keeps the history of west up to the loss, and shows a gap from there on.
  await eventually(async () => {
    const points = await readChart(chart(cluster(page, "west"), "Commands"), killedAt - 5000);
    assert.ok(points[0].value > 0, JSON.stringify(points));
    assert.ok(points.slice(-3).every(({ value }) => value === null), JSON.stringify(points));
  });
  await screenshot(page, "region-lost");
}

test(async (open) => {
  const page = await open();
  await checkChartsAreFilled(page);
  await healthy(page);
  const began = await cut(page);
  await catchUp(page);
  await checkChartedLag(page, began);
  await recovered(page, began);
  await regionLost(page, open);
});
