// The witness is lost and returns, and then the home is lost. The page is that of east.

const assert = require("node:assert/strict");
const {
  PHONE, assertFitsWidth, demo, eventually, flotilla, screenshot, shows, test,
} = require("./browser.js");

test(async (open) => {
  const page = await open();
  await shows(page.locator(".stake").first(), /If east is lost now/);
  assert.ok(await page.locator("#failover-section").isHidden());

  await eventually(() => flotilla("namespace", "home", "default", "west", "--auto"));
  const card = page.locator("#failover");
  await shows(card, /default home west Could fail over now Lease held Votes 3 of 3/);
  await shows(card, /east votes standby, could take over west votes home witness votes witness/);
  await shows(page.locator(".stake").nth(1), /Home of default, which would fail over/);
  await screenshot(page, "automatic-ready");

  await demo("kill", "witness");
  await shows(card, /Could not fail over now Why not: .* Lease held Votes 2 of 3/);
  await shows(card, /witness unreachable/);
  await shows(page.locator(".stake").nth(1), /Home of default, which could not fail over now/);
  const phone = await open(PHONE);
  await shows(phone.locator("#failover"), /Why not/);
  await assertFitsWidth(phone);
  await screenshot(phone, "automatic-no-witness");
  await phone.close();

  await demo("restart", "witness");
  await shows(card, /Could fail over now/);
  await demo("kill", "west");
  await shows(card, /home east Could not fail over now .* Lease held Votes 2 of 3/);
  await screenshot(page, "automatic-moved");
});
