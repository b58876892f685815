// The five views: their addresses, and their layout and content with made-up answers of PD.

/* global document */

const assert = require("node:assert/strict");
const {
  PHONE, assertFitsWidth, cluster, eventually, link, origin, screenshot, shows, test, visit,
} = require("./browser.js");
const { assertLegible, assertOverviewFits } = require("./layout.js");
const { REGIONS, afterTakeover, events, healthy, serve } = require("./synthetic.js");

/** An element that only this view has. */
const VIEWS = {
  Overview: "#diagram",
  Replication: "#links",
  Nodes: "#clusters",
  Namespaces: "#namespaces",
  Events: "#events",
};
const HOUR_SECONDS = 3600;
const [EAST, WEST] = REGIONS;

const choice = (page, filter, name) =>
  page.getByRole("group", { name: filter, exact: true }).getByRole("link", { name, exact: true });
const row = (card, name) => card.locator("tbody tr").filter({ hasText: new RegExp(`^${name}`) });

function assertView(page, title) {
  return eventually(async () => {
    for (const [view, part] of Object.entries(VIEWS)) {
      assert.equal(await page.locator(part).count(), Number(view === title), `${part} in ${title}`);
    }
    assert.equal(await page.locator("nav [aria-current=page]").innerText(), title);
    assert.match(await page.title(), new RegExp(`east · ${title} · Flotilla$`));
  });
}

async function addresses(page) {
  await assertView(page, "Overview");
  for (const title of Object.keys(VIEWS).slice(1)) {
    await page.getByRole("navigation").getByRole("link", { name: title }).press("Enter");
    await assertView(page, title);
    assert.equal(new URL(page.url()).hash, `#/${title.toLowerCase()}`);
    assert.equal(await page.evaluate(() => document.activeElement.ariaLabel), title);
    await page.reload();
    await assertView(page, title);
  }
  await page.goBack();
  await assertView(page, "Namespaces");
  await page.goForward();
  await assertView(page, "Events");
  for (const hash of ["#/nothing", "#/constructor", "#/%"]) {
    await visit(page, "events");
    await page.goto(`${origin}/?range=120${hash}`);
    await assertView(page, "Overview");
  }

  await page.getByRole("link", { name: /^west to east: live, lag \d/ }).click();
  await shows(link(page, "west", "east"), /live/);
  await page.getByRole("radio", { name: "1 h" }).check();
  await page.reload();
  await assertView(page, "Replication");
  assert.ok(await page.getByRole("radio", { name: "1 h" }).isChecked());
  await page.goBack();
  await page.locator("#diagram").getByRole("link", { name: "west", exact: true }).click();
  await shows(cluster(page, "west"), /west-n1/);
  assert.equal(await cluster(page, "east").count(), 0);
  assert.ok(await page.getByRole("radio", { name: "2 min" }).isChecked());
}

async function layouts(page, phone, state) {
  for (const regions of [2, 3, 4, 8]) {
    for (const build of [healthy, afterTakeover]) {
      state.overview = build(regions, 50);
      state.events = build === healthy ? [] : events(HOUR_SECONDS);
      for (const it of [page, phone]) {
        await it.reload();
        await shows(it.locator("#diagram"), build === healthy ? /Home.* orders/ : /arbiter/);
        await it.locator("#takeover").waitFor({ state: build === healthy ? "hidden" : "visible" });
        const links = it.locator("#diagram").getByRole("link", { name: / to .*, lag / });
        assert.equal(await links.count(), regions * (regions - 1));
        await screenshot(it, `${regions}-regions-${build.name}-${it.viewportSize().width}`);
      }
      await assertOverviewFits(page);
      await assertLegible(phone.locator("#diagram"));
      await assertFitsWidth(phone);
    }
  }
  for (const view of ["replication", "nodes", "namespaces", "events"]) {
    await visit(phone, view);
    await assertFitsWidth(phone);
  }
  await shows(page.locator("#digest"), /^7 problems, 1 note Full list us-east-1: cluster/);
  await page.getByRole("link", { name: "Full list" }).click();
  await shows(page.locator("#problems"), /sa-east-1: cluster .* note: us-west-2 may rejoin/);
}

async function manyLinks(page) {
  await visit(page, "replication");
  assert.equal(await page.locator(".link").count(), 14, "only the links of this cluster");
  await page.getByRole("link", { name: /^eu-west-1 to sa-east-1/ }).click();
  await shows(link(page, "eu-west-1", "sa-east-1"), /Backlog 1 entry, 200 B/);
  assert.equal(await page.locator(".link").count(), 2);
}

async function nodes(page, state) {
  const { map, facts } = state.overview.clusters[0].status;
  facts.vitals.n2.slow = { p99_micros: 48000, cause: "log_sync", node: "n3" };
  facts.vitals.n3.throttled = true;
  delete facts.vitals.n4;
  map.nodes[4].alive = false;
  await visit(page, `nodes?cluster=${EAST}`);
  const table = page.getByRole("region", { name: `Nodes of ${EAST}` });
  await shows(row(table, "n2Slow"), /^n2 Slow: p99 48 ms, waits for the log sync on n3 /);
  await shows(row(table, "n3Throttled"), /^n3 Throttled /);
  const titles = await table.locator("th").allTextContents();
  const figures = async (n) => {
    const cells = await table.locator("tbody tr").nth(n).locator("td").allTextContents();
    return Object.fromEntries(titles.map((title, k) => [title, cells[k]]));
  };
  assert.deepEqual(await figures(0), {
    Node: "n1", "Groups led": "3 of 3", Commands: "12k/s", "Read p99": "0.4 ms",
    "Write p99": "12 ms", Errors: "2/s", Clients: "1,200", CPU: "135 %", "CPU wait": "0.25 ms",
    Memory: "6 GiB", "Log sync": "1.8 ms", "Replica lag": "< 1 s", Stored: "90 GiB",
    "Disk free": "400 GiB", Version: "0.6.0",
  });
  const [older, down] = [await figures(3), await figures(4)];
  assert.deepEqual([older.Commands, older.CPU, older.Memory], ["12k/s", "–", "–"]);
  assert.deepEqual([down.Node, down.Commands, down.CPU], ["n5 is down", "–", "–"]);
  assert.equal(await table.locator("tbody tr").count(), 50);
  await assertLegible(table);
  assert.equal(await table.evaluate((it) => it.scrollWidth - it.clientWidth), 0);
  await screenshot(page, "fifty-nodes");
}

async function namespaces(page, state) {
  const { map, facts } = state.overview.clusters[0].status;
  map.namespaces[2].options = { routing: { prefix: { delimiter: ":", parts: 2 } } };
  facts.namespace_sizes[2].exceeded = true;
  await visit(page, "namespaces");
  const orders = row(page.locator("#namespaces"), "orders");
  await shows(orders, /^orders us-east-1 over its limit in us-east-1 read-only in 6 clusters/);
  await shows(orders, /3 GiB of 50 GiB .* 3 replicas, synced, routed by 2 parts up to ":"/);
  await shows(page.locator("#namespaces"), /The copies in us-west-2 are unknown/);
  await orders.getByRole("link").click();
  const groups = page.getByRole("region", { name: `Groups of ${EAST}` });
  await shows(groups.locator("tbody"), /^ ?3 orders 0–16383 .* 1 entry /);
  assert.doesNotMatch(await groups.innerText(), /entries|users/);
}

async function timeline(page, state) {
  const list = page.locator("#events");
  const rows = (n) => eventually(async () => assert.equal(await list.locator("time").count(), n));
  await visit(page, "events");
  await rows(9);
  assert.equal(await list.getByText("2 times").count(), 1, "only the change of state is folded");
  assert.equal(await list.locator("[data-kind=takeover]").count(), 2);
  await shows(list, /Operator Pause the link to us-east-1\. Result: refused/);
  await shows(page.locator("#timeline-section"), /flotilla events shows them/);
  await choice(page, "Cluster", WEST).press("Enter");
  await rows(4);
  assert.equal(await page.evaluate(() => document.activeElement.textContent), WEST);
  await choice(page, "Kind", "Lease").click();
  await page.reload();
  await rows(2);
  await choice(page, "Kind", "State change").click();
  await shows(list, /^No event matches/);

  // More events have followed the takeover than any view asks for.
  state.events = [...Array(1000).fill(state.events[0]), ...events(23 * HOUR_SECONDS)];
  await visit(page, "overview");
  await shows(page.locator("#takeover"), /^Takeover 23 h ago .* took over orders from us-west-2/);
  await page.getByRole("link", { name: "All takeovers" }).click();
  await rows(2);
  await visit(page, "overview");
  await page.locator("#takeover").waitFor();
  state.events = events(25 * HOUR_SECONDS);
  await page.locator("#takeover").waitFor({ state: "hidden" });
}

test(async (open) => {
  const real = await open();
  await addresses(real);
  await real.close();

  const state = { overview: healthy(2), events: [] };
  const page = await open({}, (it) => serve(it, state));
  const phone = await open(PHONE, (it) => serve(it, state));
  await layouts(page, phone, state);
  await phone.close();
  await manyLinks(page);
  await nodes(page, state);
  await namespaces(page, state);
  await timeline(page, state);
});
