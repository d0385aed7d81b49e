// Accepts an invitation, or signs in with a local account, in a headless browser with a virtual authenticator.
// Usage: accounts.js CHROMIUM FILE passkey|password USER URL
// FILE keeps the user's passkey or seed between runs. Prints the text of the last page, and fails if it shows a problem.
// With SHOTS set, takes screenshots into that directory. With APPLICATION set, waits for that text on a page behind a portal.
const crypto = require('node:crypto');
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const axe = require('axe-core');
const { chromium } = require('playwright-core');

const [executablePath, file, how, user, url] = process.argv.slice(2);
const own = fs.existsSync(file) ? JSON.parse(fs.readFileSync(file, 'utf8')) : { credentials: [], seed: 'A'.repeat(32), step: 0 };
const STEP_MS = 30_000;

/** The next one-time password that has not been used (RFC 6238). */
async function code() {
  own.step = Math.max(own.step + 1, Math.floor(Date.now() / STEP_MS));
  await sleep(Math.max(0, (own.step - 1) * STEP_MS - Date.now()));
  const bits = [...own.seed].map((c) => 'ABCDEFGHIJKLMNOPQRSTUVWXYZ234567'.indexOf(c).toString(2).padStart(5, '0')).join('');
  const key = Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2)));
  const tag = crypto.createHmac('sha1', key).update(Buffer.from(own.step.toString(16).padStart(16, '0'), 'hex')).digest();
  return String((tag.readUInt32BE(tag[19] & 15) & 0x7fffffff) % 1e6).padStart(6, '0');
}

async function look(page) {
  if (!process.env.SHOTS) return;
  const name = (await page.title()).split(' · ')[0].replaceAll(' ', '-');
  await page.screenshot({ path: `${process.env.SHOTS}/${name}-${how}.png`, fullPage: true });
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
  const serious = violations.find(({ impact }) => impact === 'serious' || impact === 'critical');
  if (serious) throw new Error(`${name}: ${serious.id}: ${serious.nodes[0].html}`);
}

async function fillIn(page) {
  if (!await page.locator('details[open]').count()) await page.locator('summary').click();
  if (await page.locator('#seed').count()) {
    Object.assign(own, { seed: await page.locator('#seed').innerText(), step: 0 });
  } else {
    await page.locator('#user').fill(user);
  }
  await page.locator('#password').fill(process.env.PASSWORD ?? 'zwölf Zeichen & mehr');
  await page.locator('#code').fill(await code());
}

(async () => {
  // Tests verify the certificate with curl and the client: Chromium reads no file of authorities.
  const args = ['--disable-quic', '--no-proxy-server', '--ignore-certificate-errors'];
  const browser = await chromium.launch({ executablePath, args });
  const page = await browser.newPage({ viewport: { width: 640, height: 720 } });
  const devtools = await page.context().newCDPSession(page);
  await devtools.send('WebAuthn.enable');
  const options = { protocol: 'ctap2', transport: 'internal', hasResidentKey: true, hasUserVerification: true, isUserVerified: true };
  const { authenticatorId } = await devtools.send('WebAuthn.addVirtualAuthenticator', { options });
  for (const credential of own.credentials) await devtools.send('WebAuthn.addCredential', { authenticatorId, credential });

  await page.goto(url);
  if (process.env.APPLICATION) await page.locator('form[data-passkey]').waitFor();
  if (await page.locator('form[data-passkey]').count()) {
    if (how === 'password') await fillIn(page);
    await look(page);
    const button = page.locator(how === 'password' ? 'details button' : 'form[data-passkey] button');
    await Promise.all([page.waitForNavigation(), button.click()]);
  }
  await (process.env.APPLICATION ? page.getByText(process.env.APPLICATION).waitFor() : look(page));
  process.exitCode = await page.locator('.problem:visible').count();
  const toConsole = page.locator('a.button[href="/console"]');
  if (await toConsole.count()) await Promise.all([page.waitForNavigation(), toConsole.click()]);
  console.log(page.url(), await page.locator('body').innerText());
  own.credentials = (await devtools.send('WebAuthn.getCredentials', { authenticatorId })).credentials;
  fs.writeFileSync(file, JSON.stringify(own));
  await browser.close();
})();
