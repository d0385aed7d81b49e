// Reads and dismisses a directory's failed requests, and disconnects it.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, go, check }) => {
  const section = () => page.locator('#d-people').innerText();
  async function press(name) {
    if (!await page.getByText(`${name} …`).isVisible()) await page.getByText('Actions', { exact: true }).click();
    await page.getByText(`${name} …`).click();
    await go('button', name);
  }

  assert.equal(await open('/directories'), 'Some SCIM requests from people failed');
  assert.match(await section(), /Failed to create user <b>bob<\/b>.*Failed to disable user ann.*The user still has access.*401/s);
  await check('failed-requests');
  await press('Dismiss failures');
  assert.doesNotMatch(await section(), /Failed/);
  await press('Alert after a day of silence');
  assert.match(await section(), /Alerts after/);
  await press('Disconnect');
  assert.match(await section(), /Disconnected/);
  await check('directory-disconnected');
});
