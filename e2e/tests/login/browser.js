// Clicks through logins in a headless browser. Usage: browser.js CHROMIUM
// Reads one JSON object per line: the URL to open, the user to sign in, and optionally a code to enter and a file for a
// screenshot of the last page that asks for something. Answers with the URLs it visited and the text of the last page. A SAML
// response is sent a second time at the end; the answer to that is `replayed`.
const readline = require('node:readline');
const { chromium } = require('playwright-core');

async function visit(context, { url, user, code, screenshot }) {
  const page = await context.newPage();
  const visited = [];
  page.on('request', (request) => request.isNavigationRequest() && visited.push(request.url()));
  await page.goto(url);
  let posted;
  for (let step = 0; step < 12; step += 1) {
    const fields = { login: `id-${user}`, password: 'secret', username: user, user_name: user, address: `${user}@test.example`, code };
    let filled = false;
    for (const [name, value] of Object.entries(fields)) {
      const field = page.locator(`input[name="${name}"]:visible`);
      if (value && await field.count()) {
        await field.fill(value);
        filled = true;
      }
    }
    const button = page.locator('button:not([type="button"]):visible, input[type="submit"]:visible').first();
    const problem = await page.locator('.problem').count();
    if (!await button.count() || (problem && !filled)) break;
    const response = page.locator('input[name="SAMLResponse"]');
    if (await response.count()) {
      const form = { SAMLResponse: await response.inputValue() };
      posted = { url: await page.locator('form').getAttribute('action'), form, cookies: await context.cookies() };
    }
    if (screenshot) await page.screenshot({ path: screenshot });
    await Promise.all([page.waitForNavigation(), button.click()]);
  }
  const answer = { visited, text: await page.locator('body').innerText() };
  if (posted) {
    await context.addCookies(posted.cookies);
    const again = await context.request.post(posted.url, { form: posted.form, maxRedirects: 0 });
    answer.replayed = await again.text();
  }
  await page.close();
  return answer;
}

// Pages may refer to fonts elsewhere, for which they would wait.
const args = ['--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'];

(async () => {
  const browser = await chromium.launch({ executablePath: process.argv[2], args });
  const sessions = new Map();
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const asked = JSON.parse(line);
    if (!sessions.has(asked.user)) sessions.set(asked.user, await browser.newContext({ ignoreHTTPSErrors: true }));
    const answer = await visit(sessions.get(asked.user), asked).catch((error) => ({ visited: [], text: String(error) }));
    console.log(JSON.stringify(answer));
  }
  await browser.close();
})();
