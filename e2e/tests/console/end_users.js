// An administrator sets the branding; a user accepts an invitation on a phone, and manages their account.
const assert = require('node:assert/strict');
const { code, run } = require('./script');

const IPHONE = 'Mozilla/5.0 (iPhone; CPU iPhone OS 18_1 like Mac OS X) AppleWebKit/605.1.15 Mobile/15E148';
const CONFIRM = 'Confirm with an existing passkey';
const NAME = 'Müller & <Söhne>';

const text = (page) => page.locator('main').innerText();
const press = (page, role, name) => Promise.all([page.waitForNavigation(), page.getByRole(role, { name, exact: true }).click()]);

/** Returns a function that replaces the page's authenticator with one that has these passkeys, and returns the old one's. */
async function authenticators(page) {
  const devtools = await page.context().newCDPSession(page);
  await devtools.send('WebAuthn.enable');
  const options = { protocol: 'ctap2', transport: 'internal', hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  let current = await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
  return async (passkeys = []) => {
    const { credentials } = await devtools.send('WebAuthn.getCredentials', current);
    await devtools.send('WebAuthn.removeVirtualAuthenticator', current);
    current = await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
    for (const credential of passkeys) await devtools.send('WebAuthn.addCredential', { ...current, credential });
    return credentials;
  };
}

async function assertCookieIsNotEnough(page) {
  await Promise.all([page.waitForNavigation(), page.locator('form[data-passkey]').evaluate((form) => form.submit())]);
  assert.match(await text(page), /Confirmation failed/);
}

async function addPasskeyWithPassword(page, check) {
  const submit = async (otp, button) => {
    await page.locator('#password').fill('correct horse battery');
    await page.locator('#code').fill(otp);
    await press(page, 'button', button);
  };
  await page.locator('details').evaluate((details) => details.setAttribute('open', ''));
  const seed = await page.locator('#seed').innerText();
  const used = code(seed, 0);
  await submit(used, 'Create the account');
  await press(page, 'link', 'your account page');
  await page.getByLabel('Name of the new passkey').fill('Laptop');
  await press(page, 'button', 'Add a passkey');
  await submit(used, 'Confirm with your password');
  assert.match(await text(page), /Confirmation failed/);
  await check('account-confirm-password', page);
  await submit(code(seed, 1), 'Confirm with your password');
  await page.getByRole('button', { name: 'Remove Laptop' }).waitFor();
}

async function setBranding({ page, args, open, menu, go, field, check }) {
  await open('/people');
  await menu('Organisation');
  await go('link', 'Edit organisation');
  await field('Organisation name').fill(NAME);
  await field('Help contact').fill('it@test.example');
  await field('Logo').setInputFiles({ name: 'logo.svg', mimeType: 'image/svg+xml', buffer: Buffer.from(args[0]) });
  await page.getByText('Show the uploaded image').waitFor();
  await check('organisation-form');
  await go('button', 'Review change');
  assert.match(await text(page), /logo: \(image /);
  await go('button', 'Apply');
  await check('organisation');
}

run(async (script) => {
  const { check, outside, newPage } = script;
  await setBranding(script);
  const invitation = await outside('invite ann@test.example');
  await outside('add applications and a device');

  const phone = await newPage({ userAgent: IPHONE });
  const replaceAuthenticator = await authenticators(phone);
  // As some password managers do.
  await phone.addInitScript(() => delete window.AuthenticatorAttestationResponse?.prototype.getPublicKey);
  await phone.goto(invitation);
  assert.equal(await phone.title(), `Create your account · ${NAME}`);
  await phone.locator('.name img').evaluate((image) => image.decode());
  await press(phone, 'button', 'Create a passkey');
  assert.match(await text(phone), /wiki\.internal/);
  assert.doesNotMatch(await text(phone), /sudo|payroll/);
  await check('account-ready', phone);

  await press(phone, 'link', 'your account page');
  await phone.getByLabel('Name of the new passkey').fill('Spare <key>');
  await phone.getByRole('button', { name: 'Add a passkey' }).click();
  await phone.getByText('already has a passkey').waitFor();
  const first = await replaceAuthenticator();
  await press(phone, 'button', 'Add a passkey');
  await check('account-confirm', phone);
  const otherState = await phone.locator('[name=state]').inputValue();
  await assertCookieIsNotEnough(phone);
  // The new passkey cannot confirm itself, and a signature confirms only the change on its own page.
  await phone.locator('form[data-passkey]').evaluate((form) => form.removeAttribute('data-allow'));
  await press(phone, 'button', CONFIRM);
  assert.match(await text(phone), /does not belong/);
  const spare = await replaceAuthenticator(first);
  await phone.locator('[name=state]').evaluate((input, state) => input.setAttribute('value', state), otherState);
  await press(phone, 'button', CONFIRM);
  assert.match(await text(phone), /challenge or origin mismatch/);
  await press(phone, 'button', CONFIRM);
  await replaceAuthenticator(spare);
  await check('account', phone);

  // Somebody else can neither see nor end her sign-ins.
  const onLaptop = phone.getByRole('button', { name: 'Sign out: Client on' });
  const bob = await newPage();
  await authenticators(bob);
  await bob.goto(await outside('invite bob'));
  await addPasskeyWithPassword(bob, check);
  await bob.locator('button[name=login]').evaluate((button, id) => button.setAttribute('value', id), await onLaptop.getAttribute('value'));
  await press(bob, 'button', 'Sign out: This page');
  await phone.reload();
  await press(phone, 'button', /^Sign out: Client on/);
  assert.equal(await onLaptop.count(), 0);

  for (const button of ['Sign out: This page', 'Remove First passkey']) {
    await press(phone, 'button', button);
    if (button.startsWith('Remove')) {
      await assertCookieIsNotEnough(phone);
      await press(phone, 'button', CONFIRM);
    }
    await press(phone, 'link', 'Sign in again');
    await press(phone, 'button', 'Sign in with a passkey');
    assert.match(await text(phone), /Spare <key>/);
  }
  assert.doesNotMatch(await text(phone), /First passkey|Remove/);
});
