// What the scripts of `Deployment::browser_script` share.
// Usage: SCRIPT CHROMIUM ORIGIN OWNER_TOKEN DIR [ARGUMENT...]
const assert = require('node:assert/strict');
const { createHmac } = require('node:crypto');
const { createInterface } = require('node:readline');
const { chromium } = require('playwright-core');
const { DESKTOP, flaws, look } = require('./looks');
const { submitTwice } = require('./twice');

const [executablePath, origin, token, dir, ...args] = process.argv.slice(2);

function actionsOn(page) {
  const follow = (element) => Promise.all([page.waitForNavigation(), element.click()]);
  return {
    field: (label) => page.getByLabel(label, { exact: true }).first(),
    go: (role, name) => follow(page.getByRole(role, { name, exact: true }).first()),
    check: (name, shown = page) => look(shown, dir, name),
    /** Opens a page under /console, and returns its heading. */
    async open(path) {
      assert.equal((await page.goto(`${origin}/console${path}`)).status(), 200, path);
      return page.locator('h1').innerText();
    },
    async menu(name) {
      const navigation = page.getByRole('navigation', { name: 'Main' });
      const link = navigation.getByRole('link', { name, exact: true });
      if (await navigation.locator('.menu').isVisible()) await navigation.locator('.menu').click();
      if (!await link.isVisible()) await navigation.locator('summary').click();
      await follow(link);
    },
  };
}

/** An authenticator app's code, `ahead` time steps from now. */
function code(seed, ahead) {
  const bits = [...seed].map((letter) => 'ABCDEFGHIJKLMNOPQRSTUVWXYZ234567'.indexOf(letter).toString(2).padStart(5, '0')).join('');
  const step = Buffer.alloc(8);
  step.writeUInt32BE(Math.floor(Date.now() / 30_000) + ahead, 4);
  const tag = createHmac('sha1', Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2)))).update(step).digest();
  return String((tag.readUInt32BE(tag[19] & 15) & 0x7fffffff) % 1e6).padStart(6, '0');
}

/** Signs in as the owner, in a browser context with these options, and runs `steps`. */
async function run(steps, options = {}) {
  const browser = await chromium.launch({ executablePath, args: ['--no-proxy-server', '--ignore-certificate-errors'] });
  const answers = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  /** Asks the Rust test to do something, and returns its answer. */
  const outside = async (request) => {
    console.log(request);
    return (await answers.next()).value;
  };
  const newPage = async (given = {}) => {
    const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: DESKTOP, ...given });
    const page = await (await submitTwice(context)).newPage();
    return page.on('pageerror', (error) => flaws.push(error));
  };
  try {
    const page = await newPage(options);
    const actions = actionsOn(page);
    await actions.open('/sign-in');
    await page.getByLabel('token').fill(token);
    await actions.go('button', 'Sign in');
    await steps({ page, origin, args, outside, newPage, ...actions });
    assert.equal(flaws.join('\n'), '');
  } catch (error) {
    process.exitCode = 1;
    console.error(`${error.stack}\nscreenshots: ${dir}`);
    for (const page of browser.contexts().flatMap((context) => context.pages())) {
      console.error(`${page.url()} shows:\n${await page.locator('body').innerText()}`);
    }
  } finally {
    process.stdin.destroy();
    await browser.close();
  }
}

module.exports = { actionsOn, code, run };
