// An administrator requires approval of devices, approves one, and looks at who reaches what.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, go, field, check, outside }) => {
  await open('/devices');
  await go('link', 'Require approval of new devices');
  await go('link', 'Edit organisation');
  await field('Organisation name').fill('Acme');
  await page.getByLabel('Require approval').check();
  await go('button', 'Review change');
  await go('button', 'Apply');
  await outside('enrol');

  await open('');
  await page.getByRole('listitem').filter({ hasText: '1 device waiting for approval' }).getByRole('link').click();
  await page.getByRole('heading', { name: '1 device waiting for approval' }).waitFor();
  await check('devices-unapproved');
  await go('link', 'laptop');
  await check('device-unapproved');
  await go('button', 'Approve');
  assert.equal(await page.locator('h1').innerText(), 'laptop is signed in');
  await outside('connect');

  await open('/activity');
  await check('activity-top');
  assert.match(await page.locator('.ranking').innerText(), /ann@test\.example\s+\d[^]*shop\s+\d/);
  await go('link', 'ann@test.example');
  const columns = async () => (await page.locator('.access-map ul').allInnerTexts()).map((text) => text.split(/\s*\n\s*/).join());
  assert.deepEqual(await columns(), ['Everybody,sales', 'no-browsers,sales-shop,wiki', 'wiki,shop']);
  await check('map-user');
  await go('link', 'sales');
  await check('map-group');
  await go('link', 'shop');
  assert.deepEqual(await columns(), ['bob@test.example,sales', 'bob,sales-shop', 'shop']);
  await check('map-application');
});
