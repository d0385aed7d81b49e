// Follows two rotations of the CA: rolls one back, and finishes the other.
const assert = require('node:assert/strict');
const { run } = require('./script');

run(async ({ page, menu, go, check, outside }) => {
  const heading = (name) => page.getByRole('heading', { name });
  const signing = () => page.locator('section', { has: heading('Signing CA') }).locator('code').innerText();

  async function confirm(label) {
    await page.locator('summary', { hasText: label }).click();
    await go('button', label);
  }

  await menu('Certificate authority');
  await heading(/expires in \d+ days/).waitFor();
  const first = await signing();
  await page.getByText('Show machines').click();
  await page.getByRole('cell', { name: 'broker', exact: true }).waitFor();
  await check('ca');

  await outside('rotate');
  await heading('The CA rotation is ready to finish').waitFor();
  await check('ca-rotation');
  await confirm('Roll back');
  await heading('Abandoned CA').waitFor();
  assert.equal(await signing(), first);

  const second = await outside('rotate');
  await confirm('Finish rotation');
  await heading('Retired CA').waitFor();
  assert.equal(await signing(), second);
  await check('ca-rotated');
});
