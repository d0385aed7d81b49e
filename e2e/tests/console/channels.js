// Adds, tests, edits and deletes notification channels. Arguments: SMTP_ADDRESS SMTP_CA_FILE SLACK_URL
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { run } = require('./script');

run(async ({ page, args, open, menu, go, field, check, outside }) => {
  const [server, caFile, url] = args;
  const heading = () => page.locator('h1').innerText();

  async function save() {
    await go('button', 'Review change');
    await go('button', 'Apply');
  }

  async function test(name) {
    await open('/notifications');
    await Promise.all([page.waitForNavigation(), page.locator(`#test-channel-${name} button`).click()]);
    return heading();
  }

  await menu('Notifications');
  assert.equal(await heading(), 'Nobody is notified of problems');
  await check('channels-empty');
  await go('link', 'Add a mail server');
  await field('SMTP server').fill(server);
  await field('Sender').fill('Example IT <it@example.com>');
  await field('Alert recipients').fill('ops@example.com, nobody');
  await field('User').fill('selvedge');
  await field('Password').fill('hunter2');
  await page.getByText('Advanced', { exact: true }).click();
  await field('Certificate authority (CA)').fill(readFileSync(caFile, 'utf8'));
  await go('button', 'Review change');
  assert.equal(await field('Alert recipients').getAttribute('aria-invalid'), 'true');
  await check('channels-mail');
  await field('Alert recipients').fill('ops@example.com');
  await save();

  await go('link', 'Add Slack');
  await field('URL').fill(url);
  await check('channels-slack');
  await save();
  assert.equal(await test('slack'), 'slack passed the test');
  await go('link', 'Edit settings');
  assert.equal(await field('URL').inputValue(), '(stored secret)');
  await go('button', 'Review deletion');
  await go('button', 'Apply');

  assert.equal(await open('/notifications'), 'Notifications go to 1 channel');
  await go('link', 'mail');
  await field('Sender').fill('help@example.com');
  await save();
  assert.equal(await test('mail'), 'mail passed the test');
  await outside('stop the mail server');
  assert.equal(await test('mail'), 'mail failed the test');
  await check('channels-test');
  assert.equal(await open('/notifications'), 'Delivery to mail has errors');
  await check('channels-failing');
});
