// Takes screenshots of a page of the console, and checks how it looks.
const axe = require('axe-core');

const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 360, height: 740 };

/** What is wrong with the looks of pages; all of it is reported at the end. */
const flaws = [];

const PROTOCOL_TERMS = /Idempotency-Key|If-Match|If-None-Match|Prefer: |outcome_unknown/i;

/** Notes protocol terms, what axe-core finds serious, and whether the page is wider than the window. */
async function look(page, dir, name) {
  await page.waitForLoadState();
  const term = (await page.content()).match(PROTOCOL_TERMS);
  if (term) flaws.push(`${name} shows ${term[0]}`);
  const size = page.viewportSize();
  await page.setViewportSize(DESKTOP);
  for (const colorScheme of ['light', 'dark']) {
    await page.emulateMedia({ colorScheme });
    await page.evaluate(axe.source);
    // Only colours differ in dark mode.
    const options = { resultTypes: ['violations'], ...(colorScheme === 'dark' && { runOnly: ['color-contrast'] }) };
    const { violations } = await page.evaluate((given) => window.axe.run(given), options);
    const serious = violations.filter(({ impact }) => impact === 'serious' || impact === 'critical');
    flaws.push(...serious.map(({ id, nodes }) => `${name}, ${colorScheme}: ${id}: ${nodes[0].html}`));
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.screenshot({ path: `${dir}/${name}.png`, fullPage: true });
  await page.setViewportSize(PHONE);
  const width = await page.evaluate(() => document.documentElement.scrollWidth);
  await page.screenshot({ path: `${dir}/${name}-phone.png`, fullPage: true });
  if (width > PHONE.width) flaws.push(`${name} is ${width} pixels wide on a phone`);
  await page.setViewportSize(size);
}

module.exports = { DESKTOP, PHONE, flaws, look };
