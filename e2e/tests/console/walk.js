// Uses the console of a running demo in a headless browser: as an administrator, as an auditor, and signed out.
// Usage: walk.js CHROMIUM URL AUDITOR_TOKEN DIR
// Takes a screenshot of every page into DIR, and fails with the first thing that does not work.
const assert = require('node:assert/strict');
const { mkdirSync } = require('node:fs');
const { chromium } = require('playwright-core');
const { DESKTOP, flaws, look } = require('./looks');
const { submitTwice } = require('./twice');

const [executablePath, url, auditorToken, dir] = process.argv.slice(2);

/** Every page that has a fixed address. */
const PAGES = [
  '', '/sessions', '/why', '/people', '/directories', '/applications', '/policies', '/policies/edit', '/policies/history',
  '/connectors', '/audit', '/cluster', '/start', '/discover', '/requests', '/flows', '/browser-access', '/groups', '/devices',
  '/agents', '/sites', '/receivers', '/administrators', '/credentials', '/activity', '/access-review', '/notifications', '/organisation',
];
/** Pages about one thing: where a link leads to them, and which link. */
const DETAILS = {
  session: ['/sessions', '#page tbody a'],
  person: ['/people?find=allowed', '#page tbody a'],
  workload: ['/people?find=billing', '#page a[href*="workload"]'],
  application: ['/applications', '#page tbody a'],
  policy: ['/policies', '#page tbody a'],
  device: ['/devices', '#page a[href*="device?"]'],
  connector: ['/connectors', '#page tbody a'],
  change: ['/policies/history', '#page ul a'],
  record: ['/audit?kind=verdict%3Ddenied', '#page ul a'],
};

const check = (page, name) => look(page, dir, name);

async function newPage(browser) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: DESKTOP });
  return (await submitTwice(context)).newPage();
}

async function open(page, path) {
  const response = await page.goto(`${url}${path}`);
  assert.equal(response.status(), 200, `${path}: ${await page.locator('body').innerText()}`);
  return page.locator('h1').innerText();
}

async function signedOut(browser) {
  const page = await newPage(browser);
  for (const path of PAGES) {
    await page.goto(`${url}${path}`);
    assert.equal(new URL(page.url()).pathname, '/console/sign-in', `${path} without a login leads to ${page.url()}`);
  }
  await check(page, 'sign-in');
  await page.getByLabel('token').fill('svt_wrong');
  await page.getByRole('button', { name: 'Sign in' }).click();
  assert.match(await page.getByRole('alert').innerText(), /not recognised/);
}

/** Signs in through the demo's identity provider. */
async function operator(browser) {
  const page = await newPage(browser);
  await page.goto(url);
  await page.getByRole('link', { name: /your account/ }).click();
  await page.getByRole('link', { name: /operator@/ }).click();
  await page.waitForURL(url);
  page.on('pageerror', (error) => assert.fail(error));
  page.on('console', (message) => assert.notEqual(message.type(), 'error', message.text()));
  return page;
}

async function everyPage(page) {
  for (const path of PAGES) {
    const heading = await open(page, path);
    assert.ok(heading, `${path} has no heading`);
    assert.match(await page.locator('.cmd code').last().innerText(), /^selvedge /);
    await check(page, path.slice(1).replaceAll('/', '-') || 'overview');
  }
  for (const [name, [path, link]] of Object.entries(DETAILS)) {
    await open(page, path);
    await page.locator(link).first().click();
    await page.locator('h1').waitFor();
    await check(page, name);
  }
}

/** Changes a policy after a mistake, sees what that would do, applies it, and undoes it. */
async function policy(page) {
  await open(page, '/policies/edit');
  const text = page.locator('textarea');
  const review = page.getByRole('button', { name: 'Review change' });
  await text.fill('kind: Policy\nname: no-chat\ndney: {groups: [sales], segments: [chat]}\n');
  await review.click();
  assert.match(await page.getByRole('alert').innerText(), /^Line 3: unknown field `dney`/);
  await text.fill((await text.inputValue()).replace('dney', 'deny'));
  await review.click();
  await page.getByText(/remote@demo.test would lose access to chat.internal:7000/).waitFor();
  await page.getByText(/^Terminates \d+ active session/).waitFor();
  await check(page, 'review');
  await page.getByLabel('Reason').fill('just trying');
  await page.getByRole('button', { name: 'Apply' }).click();
  await page.getByRole('link', { name: 'Policy no-chat created' }).first().click();
  await page.getByRole('button', { name: 'Review rollback' }).click();
  await page.getByRole('heading', { name: 'Policy no-chat deleted' }).waitFor();
  await page.getByRole('button', { name: 'Apply' }).click();
  await open(page, '/policies');
  assert.equal(await page.getByText('no-chat').count(), 0);
}

/** Finds a live session, explains it, and ends it; the page notices without being loaded again. */
async function session(page) {
  await open(page, '/sessions?find=remote');
  // The demo replaces each session after two minutes, so an older one could end by itself.
  const underAMinute = page.locator('[data-label="Duration"]', { hasText: /^\s*[1-5]?\d s\s*$/ });
  const rows = page.locator('tbody tr', { hasText: 'chat', has: underAMinute });
  await rows.first().waitFor({ timeout: 120_000 });
  await page.evaluate(() => { window.isSame = true; });
  const id = await rows.first().getAttribute('id');
  await page.locator(`#${id} a`).click();
  await page.getByRole('link', { name: 'Explain' }).click();
  assert.match(await page.locator('h1').innerText(), /remote@demo.test can reach chat.internal:7000/);
  // With its longer path, this cookie is sent before ours.
  await page.context().addCookies([{ name: 'other', value: '1', domain: new URL(url).hostname, path: '/console' }]);
  const watching = await page.context().newPage();
  await open(watching, '/sessions?find=remote');
  await watching.evaluate(() => { window.isSame = true; });
  await page.goBack();
  await page.locator('summary', { hasText: 'Terminate session' }).click();
  await page.getByRole('button', { name: 'Terminate session' }).click();
  // A broker that is busy pauses for up to 20 s between two versions of a page.
  await watching.locator(`#${id}`).waitFor({ state: 'detached', timeout: 30_000 });
  assert.ok(await watching.evaluate(() => window.isSame), 'the page was loaded again');
  await watching.close();
}

/** Creates what enrols a device, a portal and a workload. */
async function keys(page) {
  await open(page, '/people?find=remote');
  await page.locator('#page tbody a').first().click();
  await page.getByRole('button', { name: 'Create' }).click();
  await page.getByRole('heading', { name: 'Enrol the new device' }).waitFor();
  await check(page, 'code');
  await open(page, '/connectors');
  await page.getByRole('link', { name: 'Add a portal' }).click();
  await page.getByLabel('Portal group').fill('public');
  await page.getByLabel('Certificate file').fill('/etc/my portal.crt');
  await page.getByLabel('Key file').fill('/etc/portal.key');
  await page.getByRole('button', { name: 'Create join token' }).click();
  await page.getByText(/^echo portal@.* \| sudo selvedge join - --certificate '.etc.my portal.crt' --key .etc.portal.key$/).waitFor();
  await open(page, '/people?find=billing');
  await page.locator('#page a[href*="workload"]').click();
  await page.getByRole('button', { name: 'Create' }).click();
  await page.getByRole('heading', { name: 'Enrol the new instance' }).waitFor();
}

/** Finds out why somebody is denied, and is offered the policy that would allow it. */
async function why(page) {
  await open(page, '/why?user=remote@demo.test&to=chat');
  assert.equal(await page.locator('h1').innerText(), 'remote@demo.test can reach chat.internal:7000');
  await open(page, '/why?user=support@demo.test&to=crm');
  assert.equal(await page.locator('h1').innerText(), 'support@demo.test cannot reach crm.internal:8080');
  await check(page, 'why-denied');
  await page.getByRole('link', { name: 'create a policy' }).click();
  await check(page, 'policy-form');
  await page.getByRole('button', { name: 'Review change' }).click();
  await page.getByText('support@demo.test would gain access to crm.internal:8080').waitFor();
  assert.match(await page.locator('h1').innerText(), /^1 user would gain access/);
}

/** Makes an application of what people use through a broad segment, in two clicks. */
async function discover(page) {
  await open(page, '/discover');
  const row = page.locator('tbody tr', { hasText: 'tickets.office.internal' });
  await row.getByRole('button', { name: 'Create application' }).click();
  await page.getByText('No active sessions are terminated').waitFor();
  await page.getByRole('button', { name: 'Apply' }).click();
  await page.waitForURL(/history$/);
  await open(page, '/applications?find=tickets');
  assert.equal(await page.getByRole('link', { name: 'tickets' }).count(), 1);
  await open(page, '/discover');
  await page.getByRole('button', { name: 'Suggest policies' }).click();
  await page.getByText('No active sessions are terminated').waitFor();
  await check(page, 'suggested');
}

/** Somebody without a role asks for access, sees nothing else, and gets it from an administrator. */
async function request(page, browser) {
  const other = await newPage(browser);
  await other.goto(url);
  await other.getByRole('link', { name: /your account/ }).click();
  await other.getByRole('link', { name: /allowed@/ }).click();
  await other.waitForURL(/requests$/);
  assert.doesNotMatch(await other.getByLabel('Application').innerText(), /crm\.internal/);
  await other.getByLabel('Application').selectOption('ledger.internal:9000');
  await other.getByLabel('Reason').fill('month-end figures');
  await other.getByRole('button', { name: 'Request access' }).click();
  await other.getByRole('heading', { name: 'Your request for ledger.internal:9000 is pending' }).waitFor();
  await check(other, 'requests-own');
  await open(page, '/requests');
  const card = page.locator('section', { hasText: 'month-end figures' });
  await card.getByLabel('Comment').fill('until tonight');
  await card.getByRole('button', { name: 'Approve' }).click();
  // The demo's own request.
  await page.getByRole('heading', { name: '1 request to review' }).waitFor();
  await open(other, '/requests');
  await other.getByRole('heading', { name: /approved by operator@demo.test for another .*: until tonight/ }).waitFor();
  await other.close();
}

/** Tests the demo's identity provider and receiver, and opens the guides for new ones. */
async function integrations(page) {
  for (const [path, vendor] of [['/directories', 'Entra ID'], ['/receivers', 'Splunk']]) {
    await open(page, path);
    await page.getByRole('button', { name: 'Test' }).first().click();
    await page.getByRole('heading', { name: 'passed the test' }).waitFor();
    await open(page, path);
    await page.getByRole('link', { name: vendor }).first().click();
    await page.getByRole('heading', { name: `Set up ${vendor}` }).waitFor();
    await check(page, `${path.slice(1)}-guide`);
  }
}

/** Adds a receiver with a token, which is not shown again and does not follow the receiver elsewhere. */
async function secret(page) {
  const press = (name) => page.getByRole('button', { name }).click();
  const token = page.getByLabel('Token or API key');
  await open(page, '/edit?kind=Receiver&guide=Splunk&name=splunk');
  // The broker's own listener, whose certificate no public authority has signed.
  await page.getByLabel('Address').fill(new URL(url).host);
  await token.fill('very secret');
  await press('Review change');
  await press('Apply');
  await page.locator('tr', { hasText: 'splunk' }).getByRole('button', { name: 'Test' }).click();
  await page.getByRole('heading', { name: 'splunk failed the test' }).waitFor();
  await check(page, 'receivers-test');
  await page.getByRole('link', { name: 'Edit settings' }).click();
  assert.equal(await token.inputValue(), '(stored secret)');
  await press('Review change');
  await page.getByRole('heading', { name: 'No changes to apply' }).waitFor();
  await press('Back to the form');
  await page.getByLabel('Address').fill('127.0.0.1:1');
  await press('Review change');
  await token.and(page.locator('[aria-invalid]')).waitFor();
  await press('Review deletion');
  await press('Apply');
  await page.waitForURL(/history$/);
}

/** Sorts and filters a list, which stays so when the page is brought up to date. */
async function lists(page) {
  await open(page, '/connectors');
  const table = page.locator('table').first();
  const names = () => table.locator('tbody td.first').allInnerTexts();
  const descending = (await names()).sort().reverse();
  const enter = (element) => Promise.all([page.waitForNavigation(), element.press('Enter')]);
  await enter(table.getByRole('link', { name: 'Connector', exact: true }));
  await enter(table.getByRole('link', { name: /^Connector ↑/ }));
  await page.getByLabel('Name', { exact: true }).fill('Frankfurt');
  await enter(page.getByLabel('Name', { exact: true }));
  await table.getByRole('checkbox').last().press('Space');
  // The next version of the page removes this.
  await page.locator('h1').evaluate((heading) => heading.classList.add('old'));
  await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')));
  await page.locator('h1.old').waitFor({ state: 'detached' });
  assert.deepEqual(await names(), descending.filter((name) => name.includes('frankfurt')));
  assert.ok(await table.getByRole('checkbox').last().isChecked());

  await open(page, '/people');
  for (const name of ['allowed', 'remote']) await page.getByLabel(`Select ${name}@demo.test`).check();
  await page.getByLabel('Action for the selected rows').selectOption('Disable');
  await check(page, 'users-selected');
  await enter(page.getByRole('button', { name: 'Review' }));
  await page.getByText(/^2 users lose .*chat/).waitFor();
  await check(page, 'users-review');
}

/** Charts label the demo's made-up week, and reviews know nothing of it. */
async function history(page) {
  await open(page, '');
  await page.getByText('Synthetic history').waitFor();
  assert.ok(await page.locator('figure.session rect').count() > 50);
  await open(page, '/access-review?application=crm');
  await page.locator('tr', { hasText: 'leaver@demo.test' }).getByText('No record').waitFor();
  await check(page, 'access-review-application');
  await open(page, '/access-review?user=temp@demo.test');
  await check(page, 'access-review-leaver');
  const today = new Date().toISOString().slice(0, 10);
  await open(page, `/access-review?application=crm&since=${today}&until=${today}`);
  await page.getByText('leaver@demo.test').first().waitFor();
  await check(page, 'access-review-period');
  assert.match(await open(page, `/why?user=remote@demo.test&to=chat&at=${new Date(Date.now() - 20_000).toISOString()}`), /reach chat/);
  await check(page, 'why-at');
}

/** Drains the broker of a session, whose page then draws both paths. */
async function moves(page) {
  await open(page, '/sessions?find=remote');
  // The demo's sessions last two minutes, so this one must be in its first.
  const newest = page.locator('tbody tr', { hasText: 'chat', has: page.getByText(/^\d+ s$/) }).first();
  await newest.waitFor({ timeout: 120_000 });
  const broker = await newest.locator('td[data-label="Broker"]').innerText();
  await newest.getByRole('link').click();
  await page.getByRole('link', { name: 'Path and timeline' }).click();
  await page.getByText(`Opened through`).waitFor();
  const session = page.url();
  await open(page, '/cluster');
  const row = page.locator('tbody tr', { hasText: broker });
  await row.locator('summary', { hasText: 'Drain' }).click();
  await Promise.all([page.waitForNavigation(), row.getByRole('button', { name: 'Drain' }).click()]);
  for (const until = Date.now() + 60_000; !await page.getByText(`Moved from ${broker}`).count(); await page.goto(session)) {
    assert.ok(Date.now() < until, 'the session has not moved');
  }
  assert.ok(await page.locator('svg.path .former', { hasText: broker }).isVisible());
  await check(page, 'session-path');
}

async function search(page) {
  for (const [typed, found] of [
    ['allowed@demo.test', /allowed@demo.test can use/], ['crm', /crm/], ['crm.internal:8080', /crm/], ['nobody at all', /^No results for nobody at all/],
    ['sales', /4 users in sales/], ['sales-may-sell', /Policy sales-may-sell/], ['frankfurt-1', /connectors/],
  ]) {
    await open(page, '/policies');
    await page.keyboard.press('/');
    await page.keyboard.type(typed);
    await page.keyboard.press('Enter');
    await page.waitForURL((now) => now.pathname !== '/console/policies');
    assert.match(await page.locator('h1').innerText(), found);
  }
}

/** Sees everything, and is offered nothing that the role does not permit. */
async function auditor(browser) {
  const page = await newPage(browser);
  await page.goto(`${url}/sign-in`);
  await page.getByLabel('token').fill(auditorToken);
  await page.getByRole('button', { name: 'Sign in' }).click();
  await page.waitForURL(url);
  const changes = page.locator('#page form[method="post"]');
  for (const path of PAGES) {
    await open(page, path);
    assert.equal(await changes.count(), 0, `an auditor is offered a change on ${path}`);
  }
  for (const [path, link] of Object.values(DETAILS)) {
    await open(page, path);
    await page.locator(link).first().click();
    await page.locator('h1').waitFor();
    const offered = await changes.filter({ has: page.locator('button') }).count();
    assert.equal(offered, 0, `an auditor is offered a change on ${page.url()}`);
  }
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.waitForURL(/sign-in$/);
}

/** Signs out, after which nobody can use the login again. */
async function signOut(page) {
  const cookies = await page.context().cookies();
  const watching = await page.context().newPage();
  await Promise.all([watching.waitForResponse(/\/console\/live/), open(watching, '/sessions')]);
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.waitForURL(/sign-in$/);
  await watching.waitForURL(/sign-in/, { timeout: 30_000 });
  await watching.close();
  await page.context().addCookies(cookies);
  await page.goto(url);
  assert.ok(page.url().endsWith('/console/sign-in'), 'the login still works after signing out');
}

(async () => {
  mkdirSync(dir, { recursive: true });
  const browser = await chromium.launch({ executablePath });
  try {
    await signedOut(browser);
    const page = await operator(browser);
    const steps = { everyPage, session, search, keys, integrations, secret, lists, why, policy, discover, request, history, moves, signOut };
    for (const [name, step] of Object.entries(steps)) {
      console.log(name);
      await step(page, browser).catch(async (error) => {
        console.error(`${page.url()} shows:\n${await page.locator('body').innerText()}`);
        throw error;
      });
    }
    await auditor(browser);
    assert.equal(flaws.join('\n'), '');
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error([error.stack, ...flaws].join('\n'));
  process.exitCode = 1;
});
