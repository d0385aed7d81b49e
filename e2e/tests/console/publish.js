// Publishes a web application through the built-in portal, and adds a portal with ACME.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, go, field, check }) => {
  await open('/browser-access');
  await go('link', 'Publish a web application');
  await field('Private address').fill('wiki.internal');
  await field('Public host name').fill('wiki.example.com');
  await page.locator('input[name="groups"]:visible').first().fill('sales');
  await go('button', 'Review change');
  assert.equal(await field('Private address').getAttribute('aria-invalid'), 'true');
  await check('publish-form');
  await field('Private address').fill('wiki.internal:8080');
  await go('button', 'Review change');
  await go('button', 'Back to the form');
  await go('button', 'Review change');
  await page.getByText('that server can read it').waitFor();
  await check('publish-review');
  await go('button', 'Apply');
  await open('/browser-access');
  await page.getByText('wiki.example.com').first().waitFor();

  await open('/applications?name=git');
  await go('link', 'Enable browser access');
  await field('Public host name').fill('git.example.com');
  await check('browser-access-form');
  await go('button', 'Review change');
  await go('button', 'Apply');
  await open('/applications?name=git');
  await page.getByRole('link', { name: /^https:\/\/git\.example\.com/ }).waitFor();

  await open('/connectors');
  await go('link', 'Add a portal');
  await field('Portal group').fill('built-in');
  await page.getByLabel('Get certificates from').check();
  await check('publish-portal');
  await go('button', 'Create join token');
  await page.getByText(/^echo portal@.* --acme$/).waitFor();
});
