// Checks of what a reader can see: that a view fits the screen, and that its texts are legible.

/* global NodeFilter, document, getComputedStyle */

const assert = require("node:assert/strict");
const { eventually } = require("./browser.js");

const SCREENS = [{ width: 1440, height: 900 }, { width: 1280, height: 720 }];
const FONT_MIN_PX = 9.5;

/** Runs in the page. Lists the texts below `root` that are tiny, leave their box, or overlap. */
function illegible(root, fontMin) {
  const [faults, seen] = [[], []];
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const [text, parent] = [walker.currentNode.data.trim(), walker.currentNode.parentElement];
    if (!text || !parent.checkVisibility()) continue;
    if (parseFloat(getComputedStyle(parent).fontSize) < fontMin) faults.push(`tiny: ${text}`);
    const range = document.createRange();
    range.selectNode(walker.currentNode);
    // A long name may end in an ellipsis if its title has all of it. Figures and states may not.
    const name = parent.closest(":is(h3, .name, .home, th[scope=col]):is([title], :has([title]))");
    const box = name ?? parent.closest("td, th, .box, .arrow a, .card");
    const bounds = box.getBoundingClientRect();
    const earlier = [...seen];
    for (const rect of range.getClientRects()) {
      const [left, right] = [Math.max(rect.left, bounds.left), Math.min(rect.right, bounds.right)];
      // The boxes of the glyphs of two lines may touch.
      const top = Math.max(rect.top + 2, bounds.top);
      const bottom = Math.min(rect.bottom - 2, bounds.bottom);
      const isCut = right - left < rect.width - 1 || bottom - top < rect.height - 5;
      if (isCut && !name) faults.push(`clipped: ${text}`);
      const other = earlier.find((it) => Math.min(it.right, right) - Math.max(it.left, left) > 1
        && Math.min(it.bottom, bottom) > Math.max(it.top, top));
      if (other) faults.push(`overlap: ${text} and ${other.text}`);
      seen.push({ text, left, right, top, bottom });
    }
  }
  return seen.length > 0 ? faults : ["no text"];
}

function assertLegible(locator) {
  return eventually(async () =>
    assert.deepEqual(await locator.evaluate(illegible, FONT_MIN_PX), []));
}

/** The overview needs no scrolling on either screen, and its diagram is legible. */
async function assertOverviewFits(page) {
  const before = page.viewportSize();
  for (const screen of SCREENS) {
    await page.setViewportSize(screen);
    await assertLegible(page.locator("#diagram"));
    await eventually(async () => assert.deepEqual(await page.evaluate(() => {
      const { scrollWidth: width, scrollHeight: height } = document.documentElement;
      return { width, height };
    }), screen));
  }
  await page.setViewportSize(before);
}

module.exports = { assertLegible, assertOverviewFits };
