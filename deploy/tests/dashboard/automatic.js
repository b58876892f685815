// The witness is lost and returns, and then the home is lost. The page is that of east.

const assert = require("node:assert/strict");
const {
  PHONE, answer, assertFitsWidth, chart, cluster, demo, eventually, flotilla, legend, screenshot,
  set, shows, test, visit,
} = require("./browser.js");
const { assertOverviewFits } = require("./layout.js");

const DAY_MS = 86400000;

/** Only the region whose clients use the forwarding port gets its charts. */
async function forwardWrites(page) {
  await visit(page, "nodes");
  const [east, west] = [cluster(page, "east"), cluster(page, "west")];
  assert.equal(await chart(east, "Forward").count(), 0);
  for (const title of ["Forwarded writes", "Forwarding latency"]) {
    await eventually(async () => {
      await set("east", "forwarded", "to west", "forwarding");
      assert.equal(await chart(east, title).count(), 1);
      assert.ok((await legend(chart(east, title))).value > 0, title);
    });
  }
  await shows(chart(east, "Forwarded writes"), /Failed ?0\/s/);
  assert.equal(await chart(west, "Forward").count(), 0);
}

async function afterTakeover(page, killedAt) {
  await visit(page, "overview");
  const tookOver = /^east took over default from west at .*?([\d:]{8}), and accepts its writes/;
  const [, time] = await shows(answer(page, "Writes"), tookOver);
  const age = (Date.now() - Date.parse(`1970-01-01T${time}+09:00`)) % DAY_MS;
  assert.ok(age < Date.now() - killedAt + 60000, `${time} is not in the browser's time zone`);
  await eventually(() => set("east", "written", "alone"));
  await shows(answer(page, "Data loss"), /lost no acknowledged write.* may be only in east/);
  await shows(answer(page, "Next step"), /^Bring west back/);
  assert.match(await page.locator("main").innerText(), /^\s*Writes\s/, "the answers come first");
  await shows(page.locator("#diagram"), /east .* Home default west no answer .* witness votes/);
  await shows(page.locator("#digest"), /^\d+ problems?/);
  await assertOverviewFits(page);
  await screenshot(page, "automatic-moved");

  await visit(page, "replication");
  const card = page.locator("#failover");
  await shows(card, /home east Took over from west Another failover .* Lease held Votes 2 of 3/);
  await shows(card, /Loss limit suspended the home writes alone now/);
  await shows(page.locator(".stake").nth(1), /Its copy is out of date/);

  await visit(page, "events");
  const folded = page.locator("#consequences");
  await shows(folded, /^\d+ problems? follows? from the state of the regions ?$/);
  await eventually(async () => {
    const unfolded = await page.locator("#problems > ul li").allInnerTexts();
    assert.deepEqual(unfolded.filter((line) => !line.startsWith("east: note: ")), []);
  });
  await folded.locator("summary").click();
  await shows(folded, /east: .*west/);
}

test(async (open) => {
  const page = await open({ timezoneId: "Asia/Tokyo" });
  await visit(page, "replication");
  await shows(page.locator(".stake").first(), /If east is lost now/);
  assert.ok(await page.locator("#failover-section").isHidden());

  await eventually(() =>
    flotilla("namespace", "home", "default", "west", "--auto", "--wait-regions", "1"));
  const card = page.locator("#failover");
  await shows(card, /default home west Could fail over now Lease held Votes 3 of 3/);
  await shows(card, /east votes standby, could take over west votes home witness votes witness/);
  await shows(page.locator(".stake").nth(1), /Home of default, which would fail over/);
  await shows(card, /Loss limit 0 writes replies wait for 1 region/);
  await shows(page.locator(".stake").nth(1), /No writes at stake .*once two regions have them/);
  await screenshot(page, "automatic-ready");
  await forwardWrites(page);
  await visit(page, "overview");
  await shows(answer(page, "Writes"), /^Writes to default go to west/);
  await shows(page.locator("#diagram"), /west .* Home default witness votes/);
  await assertOverviewFits(page);
  await visit(page, "replication");

  await demo("kill", "witness");
  await shows(card, /Could not fail over now Why not: .* Lease held Votes 2 of 3/);
  await shows(card, /witness unreachable/);
  await shows(page.locator(".stake").nth(1), /Home of default, which could not fail over now/);
  const phone = await open(PHONE);
  await shows(phone.locator("#diagram"), /Witness unreachable/);
  await visit(phone, "events");
  await shows(phone.locator("#problems > ul"), /witness/);
  await visit(phone, "replication");
  await shows(phone.locator("#failover"), /Why not/);
  await assertFitsWidth(phone);
  const voters = phone.locator("#failover .scroll");
  assert.equal(await voters.evaluate((table) => table.scrollWidth - table.clientWidth), 0);
  await screenshot(phone, "automatic-no-witness");
  await phone.close();

  await demo("restart", "witness");
  await shows(card, /Could fail over now/);
  await demo("kill", "west");
  await afterTakeover(page, Date.now());
});
