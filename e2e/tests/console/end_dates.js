// Gives a user, a membership and policies end dates, from a browser that is nine hours ahead of UTC.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, open, go, field, check }) => {
  const shows = async (text) => assert.ok((await page.locator('main').innerText()).includes(text), text);
  const day = new Date(Date.now() + 7 * 86_400_000).toISOString().slice(0, 10);

  async function policy(name, effect, who, value) {
    await open('/edit?kind=Policy');
    await field('Name').fill(name);
    await field('Effect').selectOption(effect);
    await field(who).fill(value);
    await field('All applications').check();
    await field('End date').fill(`${day}T20:00`);
    await go('button', 'Review change');
    await shows(`${day}T11:00:00Z`);
  }

  await open('/task?task=invite');
  await field('User name').fill('ann');
  await field('Groups').fill('temps');
  await field('End date').fill(`${day}T18:00`);
  await go('button', 'Invite');
  await policy('staff', 'allow', 'All users of directories', 'local');
  await go('button', 'Apply');
  await policy('freeze', 'deny', 'Groups', 'temps');
  await shows('lifts its deny');
  await go('button', 'Apply');
  await open('/edit?kind=Policy&existing=staff');
  assert.equal(await field('End date').inputValue(), `${day}T20:00`);
  await check('end-dates-policy');

  await open('/people');
  await go('link', 'ann');
  await go('link', 'Set end date');
  await field('Group').fill('temps');
  await go('button', 'Save');
  await shows('lifts the deny');
  await check('end-dates-warning');
  await field('Save despite the warning').check();
  await go('button', 'Save');
  await open('');
  await shows('Policy freeze (lifts a deny)');
  await check('end-dates-overview');
  await go('link', 'User ann');
  await shows(`Leaves temps at ${day} 18:00`);
  await check('end-dates-user');

  await open(`/task?task=end-date&user=ann&expires=${new Date(Date.now() + 8000).toISOString()}`);
  await go('button', 'Save');
  const record = page.getByText('applied the end date of');
  for (const deadline = Date.now() + 30_000; !await record.count(); await open('/audit')) {
    assert.ok(Date.now() < deadline, 'the expiry is recorded');
    await page.waitForTimeout(1000);
  }
  await open('/people');
  await go('link', 'ann');
  await shows('ann is expired');
}, { timezoneId: 'Asia/Tokyo' });
