// Invites a pasted list and a spreadsheet, resends by mail, and exports the users.
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { run } = require('./script');

run(async ({ page, origin, menu, go, field, check, outside, newPage }) => {
  async function download(name) {
    const [file] = await Promise.all([page.waitForEvent('download'), page.getByRole('link', { name }).click()]);
    return readFileSync(await file.path(), 'utf8');
  }

  async function upload(buffer) {
    await field('CSV file').setInputFiles({ name: 'staff.csv', mimeType: 'text/csv', buffer });
    await page.getByText('File loaded').waitFor();
    await go('button', 'Preview');
  }

  await menu('Users');
  await go('link', 'Invite a user');
  await field('User name').fill('a@example.com, b@example.com');
  await go('button', 'Invite');
  await go('button', 'Invite 2 users');
  await check('invite-links');
  const [oldPath] = (await download('Download 2 links')).match(/\/login\/invitation[^"]+/);

  await menu('Users');
  await go('link', 'Import users');
  const rows = Array.from({ length: 60 }, (_, number) => `u${number}@example.com;=Zoë <b>;Sales\r\n`);
  const table = `Email;Name;Groups\r\n${rows.join('')}a@example.com\r\n`;
  await upload(Buffer.from(`\ufeff${table}nobody`, 'utf16le'));
  assert.match(await page.getByRole('alert').innerText(), /^Line 63: nobody is not an email address/);
  await check('invite-mistake');
  await upload(Buffer.from(table, 'latin1'));
  await check('invite-preview');
  // A changed column is previewed before anybody is invited.
  for (const [meaning, cells] of [['Ignored', 0], ['Groups', 50]]) {
    await page.getByLabel('Groups', { exact: true }).selectOption({ label: meaning });
    await go('button', 'Invite 60 users');
    assert.equal(await page.getByRole('cell', { name: 'Sales', exact: true }).count(), cells);
  }
  // So few rows are saved before the page asks for their progress, so the first attempt is held back.
  await page.route('**/invite/progress', (route) => route.fulfill({ json: { step: 'checking rows', done: 30, total: 60 } }));
  await page.locator('form.fields').evaluate((form) => form.addEventListener('submit', (event) => event.preventDefault(), { once: true }));
  await page.getByRole('button', { name: 'Invite 60 users' }).click();
  await page.getByText('checking rows: 30 of 60').waitFor();
  await check('invite-progress');
  await page.locator('#progress').evaluate((place) => place.replaceChildren());
  await go('button', 'Invite 60 users');
  await go('link', 'See who has not accepted');
  await go('link', 'Next page');
  assert.equal(await page.locator('tbody tr').count(), 12);
  await check('invite-pending');
  assert.match(await download('Export CSV'), /"u0@example.com","'=Zoë <b>","Sales","local","invited"/);

  assert.equal(await outside('configure mail'), 'true');
  await menu('Users');
  await go('link', 'a@example.com');
  await go('link', 'Resend invitation');
  await go('button', 'Invite 1 user');
  await check('invite-mailed');
  const [newPath] = (await outside('read a@example.com')).match(/\/login\/invitation\S+/);
  const invitee = await newPage({});
  assert.ok(!(await invitee.goto(origin + oldPath)).ok());
  assert.ok((await invitee.goto(origin + newPath)).ok());
});
