// The home is lost, fails over, and comes back without its syncer. The page is that of east.

const assert = require("node:assert/strict");
const {
  answer, demo, eventually, flotilla, link, screenshot, shows, test, visit,
} = require("./browser.js");
const { assertOverviewFits } = require("./layout.js");

/** Waits for a headline, and checks that no view advises another procedure. */
async function headline(page, level, pattern, command) {
  await shows(page.locator("h1"), pattern);
  await eventually(async () => {
    const texts = [];
    for (const view of ["events?problems=all", "replication", "nodes", "overview"]) {
      await visit(page, view);
      texts.push(await page.locator("main").innerText());
    }
    assert.equal(await page.locator("#verdict").getAttribute("data-level"), level);
    const next = command === "failback" ? "recover" : command;
    assert.match(await answer(page, "Next step").innerText(), new RegExp(`flotilla ${next}`));
    const text = texts.join("\n");
    const advised = text.match(/flotilla (failover|failback|switchover|link \w+)/g);
    assert.deepEqual([...new Set(advised)], [`flotilla ${command}`]);
    assert.doesNotMatch(text, /writes continue|No writes at stake/i);
  });
  await assertOverviewFits(page);
}

/** A remedy that changes within one level must not stay behind for screen readers. */
async function announcesNewRemedy(page) {
  await page.route("**/api/v1/overview*", async (route) => {
    const response = await route.fetch();
    const body = (await response.text()).replaceAll(/(flotilla |\[")failback/g, "$1other");
    await route.fulfill({ response, body });
  });
  await shows(page.locator("#news"), /flotilla other/);
  await page.unrouteAll({ behavior: "wait" });
}

test(async (open) => {
  const page = await open();
  await eventually(() => flotilla("namespace", "home", "0-15", "west"));
  await visit(page, "events");
  await shows(page.locator("#events"), /The home of default, 1-15 is west; here it is read-only/);
  await visit(page, "replication");
  await shows(page.locator(".stake").nth(1), /Safe time: east has/);
  await shows(link(page, "west", "east"), /Safe time .* [0-4] s ago.* Throughput/);

  await demo("kill", "west");
  await headline(page, "bad", /^Writes to default, 1-15 have stopped.*--to east/, "failover");
  await shows(answer(page, "Writes"), /^Writes to default, 1-15 have stopped/);
  await screenshot(page, "crisis-writes-stopped");
  await visit(page, "replication");
  await shows(page.locator(".stake").first(), /last reachable copy/i);

  await flotilla("failover", "--to", "east");
  await headline(page, "warn", /^Only one copy of default, 1-15 is left/, "failback");
  await shows(answer(page, "Data loss"), /^Acknowledged writes to .* may be missing/);
  await screenshot(page, "crisis-one-copy");
  await visit(page, "replication");
  await shows(link(page, "east", "west"), /fenced .*Backlog – Caught up/);

  // Without its syncer, west cannot hear of the failover.
  await demo("restart", "west-pd");
  await demo("restart", "west-n1");
  await headline(page, "bad", /^Two homes are open for default, 1-15/, "failback");
  await screenshot(page, "crisis-two-homes");

  await demo("restart", "west");
  await headline(page, "warn", /^Only one copy .* Run flotilla failback --to west/, "failback");
  await announcesNewRemedy(page);
});
