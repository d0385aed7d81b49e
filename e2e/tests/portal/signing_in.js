// Signs in at a portal from many tabs, and past service workers, in a headless browser.
// Usage: signing_in.js CHROMIUM PORT SELVEDGE DIR (openid BROKER | saml | local INVITATION | workers APPLICATION_PORT)
// Takes screenshots into DIR, and fails with the first thing that does not work.
const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { createHmac, randomBytes } = require('node:crypto');
const { EventEmitter, once } = require('node:events');
const { mkdirSync } = require('node:fs');
const { createServer } = require('node:http');
const axe = require('axe-core');
const { chromium } = require('playwright-core');

const [executablePath, port, selvedge, dir, part, argument] = process.argv.slice(2);
const TABS = 20;
const PASSWORD = 'twelve characters and more';
const url = (name, path = '/') => `https://${name === 'chat' ? 'chat.apps' : name}.portal.test:${port}${path}`;

/** Checks one of our own pages. */
async function check(page, name, heading) {
  await page.getByRole('heading', { name: heading }).waitFor();
  await page.waitForLoadState();
  await page.screenshot({ path: `${dir}/${name}.png` });
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
  assert.deepEqual(violations.map(({ id }) => id), [], name);
}

const click = (page, locator) => Promise.all([page.waitForNavigation({ waitUntil: 'commit' }), locator.click()]);

/** Fills in the forms of either identity provider. */
async function signIn(page) {
  await page.locator('input[name="login"]').fill('id-ann');
  if (part !== 'saml') await page.locator('input[name="password"]').fill('secret');
  while (page.url().startsWith('http://')) await click(page, page.locator('button').first());
}

/** Opens tabs at the same instant. Headless, every tab is in front, so those from `inFront` on are told otherwise. */
async function restore(context, inFront) {
  const long = (bytes) => randomBytes(bytes).toString('hex');
  const rest = (tab) => ['', '#top', `?q=${long(200 * tab)}`, `?q=1#${long(2000)}`][tab % 4];
  const tabs = [];
  for (let tab = 0; tab < TABS; tab += 1) {
    const page = await context.newPage();
    if (tab >= inFront) await page.addInitScript(() => Object.defineProperty(document, 'hidden', { value: true }));
    tabs.push({ page, wanted: url(tab % 3 ? 'app' : 'chat', `/tab/${tab}${rest(tab)}`) });
  }
  await Promise.all(tabs.map(({ page, wanted }) => page.goto(wanted, { waitUntil: 'commit' })));
  return tabs;
}

async function assertArrived(context, tabs) {
  for (const [tab, { page, wanted }] of tabs.entries()) {
    await page.getByText(`GET /tab/${tab}`).waitFor();
    assert.equal(page.url(), wanted);
    await page.close();
  }
  const cookies = (await context.cookies()).filter(({ name }) => name.includes('selvedge'));
  assert.ok(JSON.stringify(cookies).length < 8000, JSON.stringify(cookies.map(({ name }) => name)));
  await context.clearCookies({ name: /selvedge/ });
}

/** Every tab gets to the provider, and the user signs in in each. */
async function inEveryTab(context) {
  const tabs = await restore(context, TABS);
  for (const { page } of tabs) await page.locator('input[name="login"]').waitFor();
  for (const { page } of tabs.toReversed()) await signIn(page);
  await assertArrived(context, tabs);
}

async function openid(context) {
  await inEveryTab(context);
  // The provider knows the user now.
  await assertArrived(context, await restore(context, TABS));

  // Tabs in the background wait for the one in front.
  await context.clearCookies();
  const tabs = await restore(context, 1);
  const { page } = tabs[0];
  await page.getByRole('link', { name: 'Cancel' }).click();
  await check(page, 'refused', 'Sign-in failed');
  const waiting = tabs.filter((tab) => tab.page.url().startsWith(url('apps')));
  await check(waiting.at(-1).page, 'wait', 'Signing in');
  await page.getByRole('link', { name: 'Sign in again' }).click();
  await signIn(page);
  // The first tab to ask goes to the provider even in the background.
  const asking = tabs.slice(1).filter((tab) => tab.page.url().startsWith('http://'));
  assert.ok(asking.length <= 1);
  for (const tab of asking) await signIn(tab.page);
  await assertArrived(context, tabs);

  const other = await context.newPage();
  for (const [name, to, heading] of [
    ['expired', `${argument}/login/callback?state=x`, 'expired'],
    ['choices', `${argument}/login/choices`, 'Where do you want'],
    ['form-again', `${argument}/login/saml`, 'cannot be reloaded'],
    ['not-found', `${argument}/console/nothing`, 'not found'],
    ['not-valid', url('app', '/a%00'), 'Invalid request'],
    ['done', url('app', '/.selvedge/done'), 'You are signed in'],
  ]) {
    await other.goto(to);
    await check(other, name, heading);
  }
}

/** One-time password (RFC 6238). */
function code(seed, step) {
  const bits = [...seed].map((c) => 'ABCDEFGHIJKLMNOPQRSTUVWXYZ234567'.indexOf(c).toString(2).padStart(5, '0')).join('');
  const key = Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2)));
  const tag = createHmac('sha1', key).update(Buffer.from(step.toString(16).padStart(16, '0'), 'hex')).digest();
  return String((tag.readUInt32BE(tag[19] & 15) & 0x7fffffff) % 1e6).padStart(6, '0');
}

/** The user signs in in one tab, and the forms in the others go on by themselves. */
async function local(context) {
  const send = async (page, seed, later) => {
    await page.locator('#password').fill(PASSWORD);
    await page.locator('#code').fill(code(seed, Math.floor(Date.now() / 30_000) + later));
    await click(page, page.locator('details button'));
  };
  const invitation = await context.newPage();
  await invitation.goto(argument);
  const seed = await invitation.locator('#seed').innerText();
  await send(invitation, seed, 0);
  // The invitation leads to an application without a second sign-in.
  const granted = invitation.waitForResponse((response) => response.url().includes('/.selvedge/granted'));
  await invitation.getByRole('link', { name: 'app', exact: true }).click();
  await granted;
  await invitation.close();
  await context.clearCookies();
  const tabs = await restore(context, TABS);
  for (const { page } of tabs) await page.locator('summary').waitFor();
  const { page } = tabs[7];
  await page.locator('summary').click();
  await page.locator('#user').fill('zoe@test.example');
  await send(page, seed, 1);
  await assertArrived(context, tabs);
}

/** How the worker of each application answers a navigation. */
const ANSWERS = {
  chat: 'caches.match("/shell")',
  files: 'fetch(event.request, { cache: "no-store" })',
  code: 'fetch(event.request.url)',
};
const SHELL = `<!doctype html><title>App</title><p></p><textarea></textarea>
<form method="post" action="/sent"><input name="text"><button>Send</button></form>
<a href="/.selvedge/sign-out">Leave</a><script>
navigator.serviceWorker.register("/static/sw.js", { scope: "/" });
fetch("/api").then(({ status }) => document.querySelector("p").textContent = "api " + status);</script>`;

const updateChecks = new EventEmitter();

async function application(request, response) {
  if (request.method === 'POST') return response.end(`got ${Buffer.concat(await request.toArray())}`);
  if (request.url !== '/static/sw.js') return response.setHeader('content-type', 'text/html').end(SHELL);
  updateChecks.emit(request.headers.host);
  response.setHeader('content-type', 'text/javascript').setHeader('service-worker-allowed', '/');
  return response.end(`oninstall = (event) => event.waitUntil(caches.open("app").then((cache) => cache.add("/shell")));
    onactivate = (event) => event.waitUntil(clients.claim());
    onmessage = (event) => event.source.postMessage("own");
    addEventListener("fetch", (event) => event.request.mode === "navigate" && event.request.method === "GET"
      && event.respondWith(${ANSWERS[request.headers.host.split('.')[0]] ?? ANSWERS.files}));`);
}

/** Waits until the application works, under its own worker. */
async function assertOwnWorker(page) {
  await page.getByText('api 200').waitFor();
  await page.evaluate(() => new Promise((resolve, reject) => {
    const asking = setInterval(() => navigator.serviceWorker.controller?.postMessage(''), 100);
    // Chromium does not replace a worker that is kept busy.
    navigator.serviceWorker.onmessage = () => resolve(clearInterval(asking));
    setTimeout(() => reject(new Error('the worker is not back')), 30_000);
  }));
}

async function signOut(page) {
  await page.getByRole('link', { name: 'Leave' }).click();
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByRole('heading', { name: 'You are signed out' }).waitFor();
}

/** A page that the application's worker has answered is not reloaded for its user, who may have typed something. */
async function reloadUntil(page, shown) {
  for (let left = 10; !await shown.waitFor({ timeout: 3_000 }).then(() => true, () => false); left -= 1) {
    assert.ok(left > 0, 'the worker keeps its user out');
    if (await page.getByText(/^api \d+|^reload this page/).isVisible().catch(() => false)) await page.reload({ waitUntil: 'commit' }).catch(() => {});
  }
}

/** Opens a page without a login. */
async function assertSignsIn(page, wanted) {
  await page.goto(wanted, { waitUntil: 'commit' });
  await reloadUntil(page, page.locator('input[name=login]'));
  await signIn(page);
  await assertRecovers(page, wanted);
}

/** The application's worker comes back at the latest when its tab is left. */
async function assertRecovers(page, wanted) {
  await page.getByText('api 200').waitFor();
  assert.equal(page.url(), wanted);
  await page.evaluate(async () => {
    const registration = await navigator.serviceWorker.getRegistration();
    await registration.update();
    while (registration.installing) await new Promise((resolve) => setTimeout(resolve, 50));
  });
  await page.goto(url('apps'));
  await Promise.all([once(updateChecks, new URL(wanted).host, { signal: AbortSignal.timeout(40_000) }), page.goto(wanted)]);
  await assertOwnWorker(page);
}

const assertWorkerIsReplaced = (page) => page.waitForFunction(() => window.hasNewWorker);

/** Opens an application for the first time. No worker answers that, so no update check follows. */
async function openFirst(page, name) {
  await page.goto(url(name), { waitUntil: 'commit' });
  await page.getByText(/api 200|not responding/).waitFor();
  // The connector may have checked the application before it listened.
  if (!await page.getByText('api 200').isVisible()) {
    await page.waitForFunction(() => {
      fetch('/api').then(({ ok }) => { window.isUp = ok; });
      return window.isUp;
    }, null, { polling: 500 });
    await page.reload();
  }
  await assertOwnWorker(page);
}

async function workers(context) {
  createServer(application).listen(Number(argument), '127.0.0.1').unref();
  await context.addInitScript(() => navigator.serviceWorker?.addEventListener('controllerchange', () => { window.hasNewWorker = true; }));
  const page = await context.newPage();
  await page.goto(url('apps'));
  await signIn(page);
  for (const name of Object.keys(ANSWERS)) {
    await openFirst(page, name);
    await page.reload();
    await assertOwnWorker(page);
    await page.evaluate(async () => {
      localStorage.draft = 'kept';
      await (await caches.open('drafts')).put('/draft', new Response('kept'));
    });
    await signOut(page);
    await assertSignsIn(page, url(name, name === 'files' ? '/a?b=c' : '/a?b=c#d'));
    const stored = await page.evaluate(async () => [localStorage.draft, await (await caches.match('/draft')).text()]);
    assert.deepEqual(stored, ['kept', 'kept']);
  }

  // The browser has been closed.
  await page.goto('about:blank');
  await context.clearCookies();
  await assertSignsIn(page, url('chat', '/restored'));

  // Neither an open page nor a form is lost when the login ends.
  await page.locator('textarea').fill('unsaved');
  await page.evaluate(() => { window.hasNewWorker = false; });
  const other = await context.newPage();
  await other.goto(url('chat', '/.selvedge/sign-out'));
  await other.getByRole('button', { name: 'Sign out' }).click();
  await other.getByRole('heading', { name: 'You are signed out' }).waitFor();
  await Promise.all([assertWorkerIsReplaced(page), other.goto(url('chat'))]);
  await other.reload({ waitUntil: 'commit' });
  await signIn(other);
  await other.getByText('api 200').waitFor();
  assert.equal(await page.locator('textarea').inputValue(), 'unsaved');

  // A pending update check would replace the worker before the form is sent.
  await openFirst(page, 'lab');
  await signOut(other);
  await page.locator('input').fill('late');
  await click(page, page.getByRole('button', { name: 'Send' }));
  await assertWorkerIsReplaced(page);
  const [tab] = await Promise.all([page.waitForEvent('popup'), page.getByRole('link', { name: 'Sign in' }).click()]);
  await signIn(tab);
  await page.getByText('got text=late').waitFor();

  // The login holds, but access needs an approval now.
  await other.close();
  await page.goto(url('code'), { waitUntil: 'commit' });
  await assertRecovers(page, url('code'));
  const input = '{kind: Policy, name: code, allow: {groups: [sales], segments: [code], when: {approved_within: 8h}}}';
  execFileSync(selvedge, ['apply', '-f', '-', '--wait', 'enforced'], { input });
  await page.goto(url('code'));
  await reloadUntil(page, page.getByRole('heading', { name: 'Approval required' }));
}

(async () => {
  mkdirSync(dir, { recursive: true });
  // Service workers need a certificate that the browser itself accepts.
  const args = ['--disable-quic', '--no-proxy-server', '--ignore-certificate-errors',
    '--host-resolver-rules=MAP *.portal.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'];
  const browser = await chromium.launch({ executablePath, args });
  const context = await browser.newContext({ viewport: { width: 640, height: 560 } });
  context.setDefaultTimeout(40_000);
  try {
    await { openid, saml: inEveryTab, local, workers }[part](context);
  } catch (error) {
    for (const page of context.pages()) {
      console.error(`${page.url().slice(0, 200)}\n${(await page.locator('body').innerText()).slice(0, 200)}\n`);
    }
    throw error;
  } finally {
    await browser.close();
  }
})();
