// One cluster over three datacenters: an operation, the loss of a datacenter, and a crash of PD.

const assert = require("node:assert/strict");
const {
  chart, cluster, clusters, demo, eventually, readChart, screenshot, shows, sleep, test, visit,
} = require("./browser.js");
const { assertOverviewFits } = require("./layout.js");

/** PD saves its history this often. */
const SAVE_INTERVAL_MS = 10000;

test(async (open) => {
  const page = await open();
  const [{ name, pd }] = clusters;
  const stake = (datacenter) => page.locator(".stake", { hasText: datacenter });
  await shows(page.locator("h1"), /^All 4 groups have a leader/);
  await shows(page.locator("#diagram"), /east up .* west up /);
  await assertOverviewFits(page);
  await visit(page, "replication");
  for (const datacenter of ["east", "west", "north"]) {
    await shows(stake(datacenter), /is lost now No writes at stake/);
  }
  assert.ok(await page.getByRole("heading", { name: "Links" }).isHidden());
  await visit(page, "nodes");
  await shows(cluster(page, name), /Commands [1-9].*Write p99 \d/);
  const busyAt = Date.now();
  await screenshot(page, "stretched");

  await demo("kill", "north");
  await visit(page, "replication");
  await shows(stake("north"), /north is down No writes at stake/);
  await shows(stake("west"), /If west is lost now Writes stop in 4 of 4 groups/);
  await visit(page, "overview");
  await shows(page.locator("#diagram"), /north down/);
  await screenshot(page, "stretched-datacenter-lost");
  await visit(page, "events");
  await shows(page.locator("#events"), /Node north-n1 is down/);
  await demo("restart", "north");
  await shows(page.locator("#events"), /Node north-n1 is up again/);

  await visit(page, "nodes");
  await demo("add-node", "west");
  await shows(cluster(page, name), /Operation \d+: .* of \d+ step/);
  await screenshot(page, "stretched-operation");
  await visit(page, "events");
  await shows(page.locator("#events"), /Operation \d+ \(.*\) is done/);

  await visit(page, "overview");
  await sleep(busyAt + SAVE_INTERVAL_MS + 2000 - Date.now());
  await demo("kill", pd[0].name);
  const killedAt = Date.now();
  await shows(page.locator("h1"), /^PD is not responding: no connection\. The data below is stale/);
  assert.match(await page.title(), /^\?/);
  assert.ok(await page.locator("#answers").isHidden(), "stale answers are not shown");
  await screenshot(page, "pd-down");
  await demo("restart", pd[0].name);
  await visit(page, "events");
  await shows(page.locator("#events"), /^[^.]* is now the leader/);
  await visit(page, "nodes");
  await page.getByRole("radio", { name: "15 min" }).check();
  const points = await eventually(() => readChart(chart(cluster(page, name), "Commands"), busyAt));
  assert.ok(points[0].value > 0, `the history was lost: ${JSON.stringify(points)}`);
  assert.equal(points.find(({ at }) => at > killedAt).value, null, "PD's downtime is a gap");
});
