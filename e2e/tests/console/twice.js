// Submits every form of the console twice, as a double click does.
const { flaws } = require('./looks');

/** Sends each form once more just before the browser does. The page then shows the second response, which must equal the first. */
async function submitTwice(context) {
  const firsts = new Map();
  const summary = async (response) => {
    const { location } = response.headers();
    return `${response.status()} ${location ?? (response.headers()['content-disposition'] ? '' : await response.text())}`;
  };
  await context.route((url) => url.pathname.startsWith('/console/') && url.pathname !== '/console/live', async (route) => {
    const request = route.request();
    if (request.method() === 'POST' && request.isNavigationRequest() && !request.url().includes('/sign-')) {
      const headers = { ...await request.allHeaders(), 'sec-fetch-site': 'same-origin' };
      const first = await route.fetch({ headers, maxRedirects: 0, timeout: 0 });
      // A server error is not kept, so that another attempt can succeed.
      if (first.status() < 500) firsts.set(request, await summary(first));
    }
    await route.continue();
  });
  context.on('response', async (response) => {
    const first = firsts.get(response.request());
    // The body is gone once the script has left the page.
    const second = first && await summary(response).catch(() => first.replace(/^\d+/, response.status()));
    if (second !== first) flaws.push(`${response.url()} acted twice: ${first.slice(0, 80)}, then ${second.slice(0, 80)}`);
  });
  return context;
}

module.exports = { submitTwice };
