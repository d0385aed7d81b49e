// Finds a device, reads its details and revokes it on its page. Arguments: CLIENT_VERSION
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
  await page.getByText('Revoke …').click();
  await check('device');
  await go('button', 'Revoke');
  assert.equal(await page.locator('h1').innerText(), '<laptop> is revoked');
  assert.equal(await detail('Client version'), args[0]);
  assert.equal(await page.getByText('Revoke …').count(), 0);
  await check('device-revoked');
  await go('link', 'ann');
  assert.match(await page.locator('h1').innerText(), /^ann /);
});
