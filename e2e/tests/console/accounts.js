// Users change and recover their passwords, and one of them becomes an owner.
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { actionsOn, code, run } = require('./script');

const OLD = 'correct horse battery';
const NEW = 'zwölf Zeichen & mehr';
const STEP_MS = 30_000;

/** A user who has accepted their invitation with a password. */
async function invited({ outside, newPage }, name) {
  const page = await newPage();
  const actions = actionsOn(page);
  await page.goto(await outside(`invite ${name}`));
  const seed = await page.locator('#seed').textContent();
  let step = 0;
  const user = {
    ...actions,
    page,
    text: () => page.locator('main').innerText(),
    /** Each code works once, and the next one already counts. */
    async code() {
      step = Math.max(step + 1, Math.floor(Date.now() / STEP_MS));
      await sleep(Math.max(0, (step - 1) * STEP_MS - Date.now() + 50));
      return code(seed, step - Math.floor(Date.now() / STEP_MS));
    },
    async submit(button, fields) {
      await page.evaluate(() => document.querySelector('details')?.setAttribute('open', ''));
      for (const [id, text] of Object.entries(fields)) await page.locator(`#${id}`).fill(text);
      await actions.go('button', button);
      return user.text();
    },
  };
  await user.submit('Create the account', { password: OLD, code: await user.code() });
  await user.go('link', 'your account page');
  return user;
}

async function changePassword(ann) {
  await ann.go('link', 'Change your password');
  const fields = { password: OLD, new: NEW, repeated: NEW, code: await ann.code() };
  assert.match(await ann.submit('Change password', { ...fields, repeated: OLD }), /passwords differ/);
  assert.match(await ann.submit('Change password', { ...fields, password: NEW }), /Nothing was changed/);
  await ann.check('password-change');
  assert.match(await ann.submit('Change password', fields), /signed out everywhere/);
  await ann.go('link', 'Sign in again');
}

async function recoverPassword(owner, bob) {
  await bob.go('button', 'Sign out: This page');
  await bob.go('link', 'Sign in again');
  assert.equal(await bob.page.locator('a[href="/login/forgot"]').count(), 0);
  await owner.open('/organisation');
  await owner.go('link', 'Edit organisation');
  await owner.field('Organisation name').fill('Acme');
  await owner.page.getByLabel('Let users recover').check();
  await owner.go('button', 'Review change');
  await owner.go('button', 'Apply');

  await bob.page.reload();
  await bob.page.locator('summary').click();
  await bob.go('link', 'Forgot your password?');
  await bob.check('password-forgot');
  const forStranger = await bob.submit('Send the link', { user: 'nobody@example.com' });
  await bob.page.goBack();
  assert.equal(await bob.submit('Send the link', { user: 'Bob@example.com' }), forStranger);
  const link = await owner.outside('read bob@example.com');
  await bob.page.goto(link);
  const fields = { new: NEW, repeated: NEW };
  assert.match(await bob.submit('Change password', { ...fields, code: 'none' }), /code is wrong/);
  await bob.check('password-recover');
  assert.match(await bob.submit('Change password', { ...fields, code: await bob.code() }), /signed out everywhere/);
  assert.equal((await bob.page.goto(link)).status(), 410);
}

run(async (owner) => {
  const ann = await invited(owner, 'ann@example.com');
  await changePassword(ann);
  await recoverPassword(owner, await invited(owner, 'bob@example.com'));

  await owner.open('/administrators');
  await owner.go('link', 'Make a user an owner');
  await owner.field('Local user').fill('ann@example.com');
  await owner.check('make-owner');
  await owner.go('button', 'Make owner');
  await owner.page.getByRole('link', { name: 'ann@example.com' }).waitFor();

  const fields = { user: 'ann@example.com', code: await ann.code() };
  assert.match(await ann.submit('Sign in', { ...fields, password: OLD }), /is wrong/);
  await ann.submit('Sign in', { ...fields, password: NEW });
  await ann.open('/administrators');
  await ann.page.getByRole('link', { name: 'Make a user an owner' }).waitFor();
});
