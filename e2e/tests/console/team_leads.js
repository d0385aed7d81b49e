// An administrator delegates an application group, and its lead publishes an application. Argument: PORT
const assert = require('node:assert/strict');
const { actionsOn, run } = require('./script');

async function save({ field, go }, values) {
  for (const [label, text] of Object.entries(values)) await field(label).fill(text);
  await go('button', 'Review change');
  await go('button', 'Apply');
}

/** Returns the lead's invitation. */
async function delegate(owner) {
  const { page, open, menu, go, field, check, outside } = owner;
  await open('/edit?kind=Region');
  await save(owner, { Name: 'eu', Latitude: '50', Longitude: '8' });
  await open('/edit?kind=ConnectorGroup');
  await save(owner, { Name: 'here', Region: 'eu' });
  await outside('add a connector and another team');
  await open('/task?task=invite');
  await field('User name').fill('lea');
  await go('button', 'Invite');
  const invitation = await page.locator('pre').innerText();

  await menu('Administrators');
  await go('link', 'Delegate applications');
  await check('delegation-form');
  await save(owner, { Name: 'payments', 'Application group': 'payments', Users: 'lea', 'Host names': '*.pay.internal', Networks: '127.0.0.1/32' });
  await page.getByRole('cell', { name: 'lea', exact: true }).waitFor();
  await check('delegations');
  return invitation;
}

async function accept(page, invitation) {
  const devtools = await page.context().newCDPSession(page);
  await devtools.send('WebAuthn.enable');
  const options = { protocol: 'ctap2', transport: 'internal', hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
  await page.goto(invitation);
  await actionsOn(page).go('button', 'Create a passkey');
}

run(async (owner) => {
  const invitation = await delegate(owner);
  const page = await owner.newPage();
  const lead = actionsOn(page);
  const { go, menu, field } = lead;
  async function expect(name, pattern) {
    assert.match(await page.locator('main').innerText(), pattern);
    assert.doesNotMatch(await page.content(), /secret/);
    await lead.check(`lead-${name}`);
  }

  await accept(page, invitation);
  await page.locator('a[href="/console"]').click();
  await page.waitForURL(/team$/);
  await expect('empty', /first application/);

  await go('link', 'New application');
  await field('Name').fill('ledger');
  await field('Host names').fill('ledger.internal');
  await field('TCP ports').fill(owner.args[0]);
  await go('button', 'Review change');
  assert.equal(await field('Host names').getAttribute('aria-invalid'), 'true');
  await expect('outside', /can use \*\.pay\.internal/);
  await save(lead, { 'Host names': 'ledger.pay.internal' });
  await go('link', 'ledger');
  await go('link', 'Grant access');
  await save(lead, { Name: 'finance', Groups: 'finance' });

  await menu('Sessions');
  await owner.outside('connect');
  await page.getByRole('heading', { name: '1 session' }).waitFor();
  await go('link', 'ann');
  await expect('sessions', /allowed by finance/);
  await go('link', 'Explain');
  await expect('why', /ann (can|is allowed to) reach ledger/);
  await go('link', 'the application');
  await expect('application', /finance may use ledger[^]*1 user can reach/);
  await menu('Audit log');
  await expect('audit', /ann.*ledger/);

  const bob = await owner.newPage();
  await accept(bob, await owner.outside('let bob request'));
  await actionsOn(bob).go('link', 'your account page');
  await actionsOn(bob).go('link', 'Request access');
  assert.deepEqual(await bob.locator('select option').allInnerTexts(), [`ledger (ledger.pay.internal:${owner.args[0]})`]);
  await bob.getByLabel('Reason').fill('An invoice is disputed');
  await owner.check('request-picked', bob);
  await actionsOn(bob).go('button', 'Request access');
  await menu('Requests');
  await expect('request', /bob requests access to ledger/);
  await go('button', 'Approve');
  await bob.reload();
  assert.match(await bob.locator('h1').innerText(), /approved by lea/);

  await menu('Your applications');
  await go('link', 'ledger');
  await go('link', 'Disable');
  await save(lead, {});
  assert.match(await page.locator('main').innerText(), /ledger is disabled/);

  await owner.go('link', 'payments');
  await save(owner, { Users: '' });
  await page.reload();
  assert.equal(await page.locator('h1').innerText(), 'Request access to an application');
});
