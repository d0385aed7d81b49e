// Invites a directory's users, one of whom signs in with a passkey until the directory disables her.
const assert = require('node:assert/strict');
const { actionsOn, run } = require('./script');

run(async ({ page, origin, args: [token, id], menu, go, check, newPage }) => {
  async function push(value) {
    const data = { schemas: ['urn:ietf:params:scim:api:messages:2.0:PatchOp'], Operations: [{ op: 'replace', value }] };
    const response = await page.request.patch(`${origin}/scim/v2/Users/${id}`, { data, headers: { authorization: `Bearer ${token}` } });
    assert.ok(response.ok(), await response.text());
  }

  await menu('Users');
  await go('link', 'ann');
  await go('link', 'Invite');
  await go('button', 'Invite 1 user');
  const [invitation] = (await page.locator('main').innerText()).match(/https:\S+svi_[\w-]+/);
  await menu('Groups');
  await go('link', 'staff');
  await check('directory-members');
  await go('link', 'Invite members');
  await go('button', 'Invite 1 user');

  const own = await newPage();
  const ann = actionsOn(own);
  const devtools = await own.context().newCDPSession(own);
  await devtools.send('WebAuthn.enable');
  const options = { protocol: 'ctap2', transport: 'internal', hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
  await own.goto(invitation);
  assert.equal(await own.locator('[type=password]').count(), 0);
  await ann.check('directory-invitation');
  await ann.go('button', 'Create a passkey');

  async function signIn() {
    await own.context().clearCookies();
    await own.goto(new URL('/account', invitation).href);
    await ann.go('button', 'Sign in with a passkey');
  }
  await push({ userName: 'ann.lee' });
  await signIn();
  await own.getByText('ann.lee').first().waitFor();
  await push({ active: false });
  await signIn();
  assert.match(await own.getByRole('alert').innerText(), /is disabled/);
});
