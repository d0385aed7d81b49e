// Finds its way around an empty cluster, and searches and exports the audit log, 14 hours ahead of UTC.
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { run } = require('./script');

const ZONE = 'Pacific/Kiritimati';
const HOUR_MS = 3_600_000;
const local = (ms) => new Date(ms + 14 * HOUR_MS).toISOString().slice(0, 19).replace('T', ' ');

async function navigation({ page, menu, check }) {
  assert.equal(await page.locator('#sections a:visible').count(), 7);
  const actions = { Applications: 'New application', Policies: 'New policy', Connectors: 'Add a connector', Agents: 'Add an agent', Tokens: 'New API token' };
  for (const [section, action] of Object.entries(actions)) {
    await menu(section);
    assert.equal(await page.locator('header .button').innerText(), action);
    assert.equal(await page.locator('#sections [aria-current]:visible').innerText(), section);
  }
  await check('empty-tokens');
}

async function auditLog({ page, menu, go, field, check, outside }) {
  await menu('Audit log');
  const atMs = Number(await outside('ann@example.com'));
  // It arrives as a live update.
  const line = page.locator('li', { hasText: 'owner invited ann@example.com' });
  assert.equal(await line.locator('time').getAttribute('title'), `${local(atMs)} GMT+14`);
  const search = async (fromMs, toMs) => {
    await field('From').fill(local(fromMs).slice(0, 10));
    await field('To').fill(local(toMs).slice(0, 10));
    await go('button', 'Search');
  };
  const yesterdayMs = atMs - 24 * HOUR_MS;
  await search(atMs, yesterdayMs);
  assert.match(await page.getByRole('alert').innerText(), /From date is after/);
  await search(yesterdayMs, yesterdayMs);
  assert.equal(await line.count(), 0);
  await search(atMs, atMs);
  assert.ok((await page.locator('h1').innerText()).includes(ZONE));
  assert.match(await page.locator('.cmd code').innerText(), /--since \S+T10:00:00.000Z/);
  await check('audit-range');
  const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('link', { name: 'Export CSV' }).click()]);
  assert.match(readFileSync(await download.path(), 'utf8'), /"owner invited ann@example.com"/);
  await page.locator('[name=period]').selectOption('week');
  await go('button', 'Search');
  assert.match(await page.locator('h1').innerText(), /in the last week/);
  await go('link', 'owner invited ann@example.com');
  assert.doesNotMatch(await page.locator('#page').innerText(), /_ms|\dZ/);
  await check('audit-record');
}

async function charts({ page, open, check }) {
  await open('/activity?period=day');
  await page.getByText(`Time zone: ${ZONE}`).waitFor();
  const [fromMs, spanMs] = await page.locator('.charts').evaluate(({ dataset }) => [dataset.fromMs, dataset.spanMs].map(Number));
  const tick = page.locator('[data-tick]:not(.outside)').first();
  const atMs = fromMs + spanMs * parseFloat(await tick.getAttribute('x')) / 100;
  assert.equal(await tick.textContent(), local(atMs + 30_000).slice(11, 16));
  await check('activity-zone');
}

run(async (browser) => {
  for (const step of [navigation, auditLog, charts]) await step(browser);
}, { timezoneId: ZONE, locale: 'en-US' });
