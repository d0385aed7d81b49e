// Turns phone access on, edits it, finds an exported phone, and turns access off and on again.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, menu, go, field, check, outside }) => {
  const heading = () => page.locator('h1').innerText();
  const box = (name) => page.locator(`input[name="${name}"]:visible`).first();

  await menu('Phones');
  assert.equal(await heading(), 'Phone access is off');
  await check('phones-off');
  await go('link', 'Turn on phone access');
  await box('groups').fill('sales');
  await box('applications').fill('wkii');
  await go('button', 'Save and turn on');
  assert.equal(await box('applications').getAttribute('aria-invalid'), 'true');
  await check('phones-form');
  await box('applications').fill('wiki');
  await go('button', 'Save and turn on');
  await page.getByText(/open UDP port 51820/i).waitFor();
  await check('phones-enabled');

  await outside('export a phone');
  assert.equal(await open('/phones'), 'Phone access is on');
  await go('link', 'built-in');
  await field('Public address').fill('vpn.example.com');
  await go('button', 'Save and turn on');
  await page.getByText('need a new configuration').waitFor();
  await open('/phones');
  await check('phones-on');
  await go('link', 'Show devices');
  await go('link', 'tablet');
  await page.getByText('Needs a new configuration').waitFor();
  await check('phones-device');

  await open('/phones');
  await page.getByLabel(/^Actions for/).click();
  await page.getByText('Turn off …').click();
  await go('button', 'Turn off');
  assert.equal(await heading(), 'Phone access is off');
  await go('button', 'Turn on');
  assert.equal(await heading(), 'Phone access is on');
});
