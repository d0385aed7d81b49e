// Finds out that a connector is down, sees the alarm clear, and keeps a page open while the quorum is lost.
const assert = require('node:assert/strict');
const { run } = require('./script');

const PATIENT = { timeout: 60_000 };

run(async ({ page, origin, open, menu, go, field, check, outside, newPage }) => {
  await menu('Why?');
  await field('User or workload').fill('ann@test.example');
  await field('Application').fill('shop');
  await go('button', 'Explain');
  assert.match(await page.locator('h1').innerText(), /cannot reach/);
  assert.match(await page.locator('.walk .stop').innerText(), /No connector is online/);
  await check('why-no-connector');

  await outside('connect');
  await open('');
  const alarm = page.locator('li.need', { hasText: 'is unreachable' });
  await alarm.waitFor(PATIENT);
  await outside('start connector');
  await alarm.waitFor({ state: 'detached', ...PATIENT });
  assert.match(await open('/why?user=ann@test.example&to=shop'), /can reach/);
  await check('why-reachable');

  await open('');
  await outside('lose quorum');
  await page.getByRole('heading', { name: 'This broker has no quorum' }).waitFor(PATIENT);
  await page.getByRole('link', { name: 'b2', exact: true }).waitFor();
  await check('why-no-quorum');
  // By the next reload, the broker's lease has expired.
  await page.waitForEvent('load', PATIENT);
  const visitor = await newPage({});
  await visitor.goto(`${origin}/console/sign-in`);
  await visitor.getByText('may lead to another broker').waitFor();
  assert.equal(await visitor.getByRole('link', { name: 'b3', exact: true }).count(), 0);
  await check('why-no-quorum-sign-in', visitor);
  await outside('restore quorum');
  await page.getByRole('heading', { name: 'Needs attention', exact: true }).waitFor(PATIENT);
});
