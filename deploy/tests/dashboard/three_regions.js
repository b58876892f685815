// Three regions, the controls of the charts, a phone, and dark mode.

/* global document, getComputedStyle */

const assert = require("node:assert/strict");
const {
  PHONE, assertFitsWidth, chart, cluster, demo, eventually, flotilla, legend, link, screenshot,
  shows, test, visit,
} = require("./browser.js");
const { assertOverviewFits } = require("./layout.js");

const NAMES = ["east", "west", "north"];

/** Adds a series that has every point, as if PD had been running for the whole range. */
async function withLongHistory(route) {
  const json = await (await route.fetch()).json();
  const values = Array((json.end - json.start) / json.step + 1).fill(0);
  json.series.push({ cluster: "east", name: "uncharted", values });
  await route.fulfill({ json });
}

async function controls(page) {
  await page.route(/api\/v1\/history/, withLongHistory);
  await page.reload();
  const figure = chart(link(page, "east", "west"), "Lag (log scale)");
  const span = async () => {
    await figure.press("Home");
    const first = await legend(figure);
    await figure.press("End");
    const last = await legend(figure);
    await figure.press("Escape");
    return (last.at - first.at) / 1000;
  };
  const spans = (least, most) => eventually(async () => {
    const seconds = await span();
    assert.ok(least <= seconds && seconds <= most, `the chart spans ${seconds} s`);
  });
  await spans(118, 122);
  await figure.scrollIntoViewIfNeeded();
  const { x, y, width } = await figure.locator(".u-over").boundingBox();
  await page.mouse.move(x + width * 0.75, y + 20);
  await shows(chart(link(page, "north", "west"), "Lag (log scale)"), /scale\) \d\d:\d\d:\d\d/);
  await page.mouse.down();
  await page.mouse.move(x + width - 1, y + 20, { steps: 4 });
  await page.mouse.up();
  await spans(27, 33);
  await page.getByRole("button", { name: "reset zoom" }).click();
  await spans(118, 122);
  await page.getByRole("radio", { name: "24 h" }).check();
  await page.reload();
  await shows(figure, /Lag \d/);
  await spans(86000, 86400);
  await screenshot(page, "three-regions-day");
  await page.unrouteAll({ behavior: "wait" });
  await page.getByRole("radio", { name: "2 min" }).check();
}

/** From 0 for black to 1 for white. */
const brightness = (page) => page.evaluate(() =>
  Number(getComputedStyle(document.body).backgroundColor.match(/\d+/)[0]) / 255);

test(async (open) => {
  const page = await open();
  await shows(page.locator("h1"), /^All links live/);
  await assertOverviewFits(page);
  await visit(page, "nodes");
  for (const name of NAMES) await shows(cluster(page, name), /Commands [1-9]/);
  await visit(page, "replication");
  for (const from of NAMES) {
    for (const to of NAMES.filter((name) => name !== from)) {
      await shows(link(page, from, to), /live .*Lag \d.*Safe time \d/);
    }
  }
  await controls(page);

  // North still gets the writes of east, so they are not at stake.
  await demo("cut", "east", "west");
  await shows(link(page, "east", "west"), /disconnected .*beyond the RPO/);
  await shows(page.locator(".stake").first(), /Within the RPO .*Safe time: north has/);
  await screenshot(page, "three-regions-cut");
  await demo("heal");
  await shows(page.locator("h1"), /^All links live/);

  // It is refused until every link has recovered.
  await eventually(() => flotilla("namespace", "home", "default", "east"));
  await shows(page.locator(".stake").first(), /Home of default/);
  await visit(page, "nodes");
  await shows(cluster(page, "west"), /default: home east, read-only here/);
  await visit(page, "namespaces");
  await shows(page.locator("#namespaces"), /default east open in east read-only in west, north/);
  await visit(page, "events");
  await shows(page.locator("#events"), /The home of default is east/);
  await visit(page, "overview");
  assert.ok((await brightness(page)) > 0.9);
  await page.emulateMedia({ colorScheme: "dark" });
  assert.ok((await brightness(page)) < 0.1);
  await shows(page.locator("h1"), /^All links live/);
  await screenshot(page, "three-regions-dark");
  await page.close();

  const phone = await open(PHONE);
  await visit(phone, "replication");
  await shows(link(phone, "east", "west"), /Lag \d/);
  await link(phone, "east", "west").locator("summary").tap();
  await assertFitsWidth(phone);
  await visit(phone, "namespaces");
  await phone.locator("#groups summary").first().tap();
  await shows(phone.locator("#groups table"), /default/);
  await assertFitsWidth(phone);
  await screenshot(phone, "phone");
});
