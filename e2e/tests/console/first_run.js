// Sets up a first application in a new cluster, by keyboard alone and at the width of a phone.
// Usage: first_run.js CHROMIUM OWNER_INVITATION DIR
// Prints a line for what has to happen outside the browser, and then waits for a line on standard input.
const assert = require('node:assert/strict');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const { chromium } = require('playwright-core');
const { PHONE, flaws, look } = require('./looks');

const [executablePath, invitation, dir] = process.argv.slice(2);
const TABS_MAX = 150;
let page;

const check = (name) => look(page, dir, `first-${name}`);
const field = (label) => page.getByLabel(label, { exact: true }).first();

async function outside(request) {
  console.log(request);
  await once(process.stdin, 'data');
}

async function tabTo(element) {
  const handle = await element.elementHandle();
  for (let tabs = 0; !await handle.evaluate((it) => it === document.activeElement); tabs++) {
    assert.ok(tabs < TABS_MAX, `the keyboard does not reach ${element}`);
    await page.keyboard.press('Tab');
  }
}

async function press(element) {
  await tabTo(element);
  await page.keyboard.press('Enter');
}

async function go(role, name) {
  await Promise.all([page.waitForNavigation(), press(page.getByRole(role, { name, exact: true }))]);
}

async function type(label, text) {
  await tabTo(field(label));
  await page.keyboard.press('Control+a');
  await page.keyboard.insertText(text);
}

async function menu(name) {
  await press(page.getByRole('button', { name: 'Menu' }));
  if (!await page.getByRole('link', { name, exact: true }).isVisible()) await press(page.locator('nav summary'));
  await page.screenshot({ path: `${dir}/first-menu-phone.png` });
  await go('link', name);
}

async function acceptInvitation() {
  const devtools = await page.context().newCDPSession(page);
  await devtools.send('WebAuthn.enable');
  const options = { protocol: 'ctap2', transport: 'internal', hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
  await page.goto(invitation);
  await Promise.all([page.waitForNavigation(), press(page.locator('form[data-passkey] button'))]);
  await press(page.locator('a.button[href="/console"]'));
  await page.waitForURL(/start$/);
  await check('start');
}

async function inviteUser() {
  await go('link', 'Invite a user');
  await type('User name', 'ann@example.com');
  await type('Groups', 'Sales EMEA');
  await check('invite');
  await go('button', 'Invite');
  await outside(`accept ${await page.locator('pre').innerText()}`);
  await go('link', 'Continue');
}

async function addConnector() {
  await go('link', 'Add a connector');
  await type('Allowed networks', '10.20.0.0/24');
  await go('button', 'Create join token');
  await outside(`paste ${await page.locator('pre').first().innerText()}`);
  await page.getByText(' is online.').waitFor();
  await check('connector');
  await go('link', 'Continue');
}

async function addApplication() {
  await go('link', 'Add an application');
  await type('Name', 'wiki');
  await type('Host names', 'wiki.internal');
  await type('TCP ports', '80800');
  await go('button', 'Review change');
  assert.equal(await field('TCP ports').getAttribute('aria-invalid'), 'true');
  await check('mistake');
  await type('TCP ports', '8080');
  await go('button', 'Review change');
  await check('review');
  await go('button', 'Apply');
}

async function writePolicy() {
  await go('link', 'Create a policy');
  await type('Name', 'wiki from the office');
  await type('Groups', 'emea');
  await type('Groups', await page.locator('[id="s-rule.groups"] option').getAttribute('value'));
  await press(page.getByText('Conditions:'));
  await type('Source networks', '198.51.100.0/24');
  await page.getByText('Sales EMEA may use wiki if they connect from 198.51.100.0/24.').waitFor();
  await go('button', 'Review change');
  await go('button', 'Back to the form');
  await check('policy');
  await go('button', 'Review change');
  await go('button', 'Apply');
  assert.equal(await page.locator('h1').innerText(), 'Your first application is ready');
  await outside('reaches yes');
}

async function findUse() {
  await menu('Applications');
  await go('link', 'wiki');
  await go('link', 'Day');
  assert.match(await page.locator('h1').innerText(), /^[1-9]\d* sessions? to wiki in the last day$/);
  assert.ok(await page.locator('figure.session rect').first().isVisible());
  await page.getByRole('listitem').getByText('created Policy wiki from the office').waitFor();
  await check('chart');
  await menu('Access review');
  await check('which-review');
  await type('Application', 'wiki');
  await go('button', 'Review application');
  assert.match(await page.locator('tbody').innerText(), /^ann@example.com\s+wiki from the office conditional\s+\d+ \w+ ago\s*$/);
  await check('access-review');
  const [download] = await Promise.all([page.waitForEvent('download'), press(page.getByRole('link', { name: 'Download CSV' }))]);
  assert.match(readFileSync(await download.path(), 'utf8'), /"ann@example.com",.*"conditional","wiki from the office"/);
}

async function takeAway() {
  await menu('Policies');
  await go('link', 'wiki from the office');
  await go('button', 'Review change');
  assert.equal(await page.locator('h1').innerText(), 'No changes to apply');
  await go('button', 'Back to the form');
  await type('Source networks', '192.0.2.0/24');
  await go('button', 'Review change');
  await page.getByText('ann@example.com would lose access to wiki.internal:8080').waitFor();
  await go('button', 'Apply');
  await outside('reaches no');
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: ['--disable-quic', '--no-proxy-server', '--ignore-certificate-errors'] });
  page = await browser.newPage({ viewport: PHONE });
  page.on('pageerror', (error) => flaws.push(error));
  try {
    for (const step of [acceptInvitation, inviteUser, addConnector, addApplication, writePolicy, findUse, takeAway]) await step();
    assert.equal(flaws.join('\n'), '');
  } catch (error) {
    console.error(`${page.url()} shows:\n${await page.locator('body').innerText()}`);
    throw error;
  } finally {
    process.stdin.destroy();
    await browser.close();
  }
})();
