// Finds a device, reads its details, revokes it on its page, and deletes it from the list. Arguments: CLIENT_VERSION
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, args, menu, go, check, outside }) => {
  const detail = (label) => page.locator(`dt:text-is("${label}") + dd`).innerText();

  await outside('connect a device');
  await menu('Devices');
  assert.match(await page.getByRole('row', { name: '<laptop>' }).innerText(), /Within the last hour/);
  await check('devices');
  await go('link', '<laptop>');
  assert.equal(await detail('Client version'), args[0]);
  assert.notEqual(await detail('System'), 'Not reported');
  await page.getByText('Actions', { exact: true }).click();
  await page.getByText('Revoke …').click();
  await check('device');
  await go('button', 'Revoke');
  assert.equal(await page.locator('h1').innerText(), '<laptop> is revoked');
  assert.equal(await detail('Client version'), args[0]);
  assert.equal(await page.getByText('Revoke …').count(), 0);
  await check('device-revoked');
  await go('link', 'ann');
  assert.match(await page.locator('h1').innerText(), /^ann /);

  const search = async (lastSeen) => {
    await page.getByLabel('Last seen').selectOption(lastSeen);
    await go('button', 'Search');
    return page.locator('h1').innerText();
  };
  await menu('Devices');
  assert.equal(await search('Not seen for 90 days'), '0 devices not seen for 90 days');
  await check('devices-none');
  assert.equal(await search(''), '1 device');
  await page.getByLabel('Select all on this page').press('Space');
  await page.getByLabel('Action for the selected rows').selectOption('Delete');
  await check('devices-selected');
  await go('button', 'Review');
  await check('devices-review');
  await go('button', 'Delete 1 device');
  assert.equal(await page.locator('h1').innerText(), 'Delete 1 device: done');
  await go('link', 'Back to the list');
  assert.equal(await page.locator('h1').innerText(), '0 devices');
});
