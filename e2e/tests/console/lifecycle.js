// Renames, disables and deletes a group and an application, and undoes that.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, go, field, check }) => {
  const shows = async (text) => assert.match(await page.locator('main').innerText(), text);

  async function save(button = 'Review change') {
    await go('button', button);
    assert.equal(await page.locator('textarea').count(), 0);
    await go('button', 'Apply');
  }

  async function rename(name) {
    await go('link', 'Rename');
    await field('New name').fill(name);
    await save();
  }

  async function undo(change) {
    await open('/policies/history');
    await go('link', change);
    await go('button', 'Review rollback');
    await go('button', 'Apply');
  }

  await open('/groups');
  await go('link', 'sales');
  await field('User to add').fill('nobody');
  await go('button', 'Add member');
  await page.getByRole('alert').waitFor();
  await field('User to add').fill('bob');
  await go('button', 'Add member');
  await check('group');
  await go('button', 'Remove ann');
  await rename('revenue');
  await shows(/revenue has 1 member/);
  await go('link', 'Disable');
  await save();
  await shows(/revenue is disabled/);
  await undo('Group revenue disabled');
  await undo('Group sales renamed to revenue');
  assert.equal(await open('/groups/group?name=sales'), 'sales has 1 member');

  await open('/applications?name=wiki');
  await go('link', 'Rename');
  await field('New name').fill('<b>');
  await go('button', 'Review change');
  assert.equal(await field('New name').getAttribute('aria-invalid'), 'true');
  await check('rename');
  await go('link', 'Cancel');
  await rename('handbook');
  await shows(/sales.*handbook/);
  await go('link', 'Disable');
  await save();
  await check('application-disabled');
  await go('link', 'Delete');
  await shows(/Policy .*\s+Deleted too/);
  await check('delete');
  await save('Review deletion');
  await shows(/No applications/);
  await undo(/deleted, and/);
  assert.equal(await open('/applications?name=handbook'), 'handbook is disabled');

  await open('/groups/group?name=sales');
  await go('link', 'Delete');
  await save('Review deletion');
  assert.equal(await open('/policies'), 'No policies yet');
});
