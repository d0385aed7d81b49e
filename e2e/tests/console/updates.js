// Sets a window and canaries, and starts, pauses and ends an update. Release 99.0.0 is signed with an unknown key.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, menu, go, field, check }) => {
  const heading = () => page.locator('h1').innerText();
  const row = (name) => page.locator('tr', { has: page.locator('td:first-child', { hasText: name }) });

  await menu('Updates');
  assert.equal(await heading(), 'Automatic updates are off');
  await row('dc-1').getByText('Current').waitFor();
  assert.match(await row('spare').innerText(), /Offline/);
  await row('98.0.0').getByText('Signature verified').waitFor();
  await check('updates-off');
  await go('link', 'Not up to date');
  assert.equal(await row('dc-1').count(), 0);
  await go('link', 'All machines');
  await page.getByRole('search', { name: 'This page' }).getByRole('searchbox').fill('DC-1');
  await Promise.all([page.waitForNavigation(), page.keyboard.press('Enter')]);
  assert.deepEqual([await row('dc-1').count(), await row('spare').count()], [1, 0]);

  await go('link', 'connectors/here');
  await field('Window').fill('sat,sun 02:00-04:00 Europe/Berlin');
  await field('Canaries').fill('dc-9');
  await field('Soak time').fill('30m');
  await go('button', 'Save');
  assert.equal(await field('Canaries').getAttribute('aria-invalid'), 'true');
  await check('updates-settings');
  await field('Canaries').fill('dc-1');
  await go('button', 'Save');
  assert.match(await row('connectors/here').innerText(), /Europe\/Berlin\s+dc-1 for 30 min/);
  await go('link', 'connectors/here');
  await field('Window').fill('');
  await go('button', 'Save');
  assert.match(await row('connectors/here').innerText(), /Any time\s+dc-1 for 30 min/);

  await go('link', 'Start an update');
  await field('Version').fill('99.0.0');
  await go('button', 'Start update');
  assert.match(await page.locator('.problem').innerText(), /key/);
  await check('updates-start');
  await field('Version').fill('98.0.0');
  await go('button', 'Start update');
  // The broker does not run under systemd.
  assert.equal(await heading(), 'The update to 98.0.0 is blocked');
  assert.match(await row('dc-1').innerText(), /Manual: /);
  assert.match(await row('connectors/here').innerText(), /Remaining: 1 offline, 1 to update by hand/);
  await check('updates-blocked');

  await go('button', 'Pause all');
  assert.equal(await heading(), 'The update to 98.0.0 is paused');
  await go('button', 'Resume');
  assert.match(await row('brokers').innerText(), /Blocked/);
  assert.match(await row('connectors/here').innerText(), /Paused/);
  await go('button', 'Turn all off');
  assert.equal(await heading(), 'Automatic updates are off');
});
