// Adds a receiver with a secret header and a start time, and resends a record that it rejected. Arguments: ADDRESS
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, args, open, go, field, check, outside }) => {
  await open('/receivers');
  await go('link', 'Add a receiver');
  await field('Name').fill('siem');
  await field('Protocol').selectOption('otlp');
  await field('Format').selectOption('json');
  await field('Address').fill(args[0]);
  await field('Token or API key').fill('5f0c');
  await page.getByText('Advanced', { exact: true }).click();
  await page.locator('input[name="headers"]').first().fill('X-Api-Key = {token}');
  await field('Start time').fill('yesterday');
  await go('button', 'Review change');
  assert.equal(await field('Start time').getAttribute('aria-invalid'), 'true');
  await check('receivers-form');
  await field('Start time').fill('2020-01-01');
  await go('button', 'Review change');
  await go('button', 'Apply');

  await outside('fix the receiver once it has rejected a record');
  assert.equal(await open('/receivers'), 'Log delivery to siem has errors');
  await check('receivers-rejected');
  await go('button', 'Test');
  await page.getByText('rejected 1 records').waitFor();
  await open('/receivers');
  await go('button', 'Resend');
  assert.equal(await open('/receivers'), 'The audit log streams to 1 receiver');
});
