// A user adds their phone, renews its sign-in, or removes it. Arguments: the task, then its own arguments.
const assert = require('node:assert/strict');
const { readFileSync, writeFileSync } = require('node:fs');
const { createRequire } = require('node:module');
const { resolve } = require('node:path');
const { PHONE } = require('./looks');
const { actionsOn, run } = require('./script');

const STATUS = 'http://phone.selvedge.internal/';

/** Goes through the identity provider's forms, which must ask for the password. */
async function signIn(page) {
  await page.locator('input[name="login"]').fill('id-ann');
  await page.locator('input[name="password"]').fill('secret');
  while (page.url().includes('/interaction/')) {
    await Promise.all([page.waitForNavigation(), page.locator('button[type="submit"]').click()]);
  }
}

/** Decodes the QR code in a screenshot of the whole page. `decoder` is the path of the tool `jsqr`. */
async function scan(page, decoder) {
  const load = createRequire(resolve(decoder, '../root/package.json'));
  const { data, width, height } = load('pngjs').PNG.sync.read(await page.screenshot({ fullPage: true }));
  const code = load('jsqr')(data, width, height, { inversionAttempts: 'dontInvert' });
  assert.ok(code, 'the QR code is unreadable');
  return code.data;
}

const tasks = {
  async add({ page, origin, go, field, check }, decoder, file) {
    const sent = [];
    page.on('request', (request) => sent.push(`${request.url()} ${request.postData()}`));
    await page.goto(`${origin}/account`);
    await signIn(page);
    await go('link', 'Add a phone');
    await signIn(page);
    await field('Name').fill('pixel');
    await check('phone-add');
    await page.getByRole('button', { name: 'Add phone' }).click();
    await page.locator('#qr svg').waitFor();
    await check('phone-code');

    const scanned = await scan(page, decoder);
    await page.emulateMedia({ colorScheme: 'dark' });
    assert.equal(await scan(page, decoder), scanned);
    const [, key] = scanned.match(/PrivateKey = (\S+)/);
    assert.ok(!sent.some((text) => text.includes(key) || text.includes(encodeURIComponent(key))), 'the private key was sent');

    await page.setViewportSize(PHONE);
    const link = page.getByRole('link', { name: 'Download configuration' });
    const [download] = await Promise.all([page.waitForEvent('download'), link.click()]);
    assert.match(download.suggestedFilename(), /^[\w=+.-]{1,15}\.conf$/);
    assert.equal(readFileSync(await download.path(), 'utf8'), scanned);
    writeFileSync(file, scanned);
  },

  async renew({ page, go, check }) {
    await page.setViewportSize(PHONE);
    await page.goto(STATUS);
    await check('phone-signed-out');
    await go('link', /^Sign in/);
    await signIn(page);
    assert.equal(await page.locator('h1').innerText(), 'Your phone is signed in');
    await check('phone-renewed');
    await page.goto(STATUS);
    await check('phone-signed-in');
  },

  async remove({ page, origin, go, check }) {
    page.on('dialog', (dialog) => dialog.accept());
    await page.goto(`${origin}/account`);
    await signIn(page);
    await check('phone-account');
    await go('button', 'Remove pixel');
  },
};

run(async ({ newPage, origin, args: [task, ...rest] }) => {
  const page = await newPage();
  await tasks[task]({ page, origin, ...actionsOn(page) }, ...rest);
});
