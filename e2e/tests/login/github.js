// Stands in for GitHub Enterprise Server. Follows GitHub's OpenAPI description (only the identifying fields), and its
// documentation of OAuth apps, pagination and rate limits. It signs in a user without asking. Usage: github.js PORT
// GET /control/NAME/VALUE changes a setting below.
const http = require('node:http');
const { createHash, randomUUID } = require('node:crypto');

const origin = `http://127.0.0.1:${process.argv[2]}`;
/** @type {Record<string, string>} */
const settings = {
  // ID of the user who signs in next.
  user: '1',
  // Also `pending`, `billing_manager` and `none`.
  membership: 'member',
  // Name of the organisation. Once it is renamed, another takes the name `acme`.
  organisation: 'acme',
  // The users' team. `backend` is in `developers`, which is in `staff`.
  team: 'backend',
  // `page`: the second page of teams fails. `sso`: the organisation's teams are left out. `scope`: none is granted.
  // `stray`: one request with a valid token gets a 401, and tokens cannot be refreshed, as with an app that has no expiry.
  fault: 'none',
  // ID of a user who has reached the rate limit.
  limited: '',
  // Access tokens expire when this changes.
  period: '0',
};
const TEAMS = ['staff', 'developers', 'backend', 'guests'];
const codes = new Map();
const accessTokens = new Map();
const refreshTokens = new Map();

/** @typedef {{ status?: number, headers?: Record<string, string>, body?: unknown }} Answer */

/** @type {(status: number, message: string, headers?: Record<string, string>) => Answer} */
const failure = (status, message, headers) => ({
  status, headers, body: { message, documentation_url: 'https://docs.github.com/rest', status: String(status) },
});
const own = () => ({ id: 7, login: settings.organisation });
const other = () => ({ id: 8, login: settings.organisation === 'acme' ? 'other' : 'acme' });

/** @param {number} id */
function team(id) {
  const parent = id === 2 || id === 3 ? { id: id - 1, slug: TEAMS[id - 2] } : null;
  return { id, slug: TEAMS[id - 1], name: TEAMS[id - 1].toUpperCase(), parent, organization: own() };
}

/** @type {(query: URLSearchParams) => Answer} */
function authorise(query) {
  const code = randomUUID();
  const scope = settings.fault === 'scope' ? '' : query.get('scope');
  codes.set(code, { user: settings.user, scope, challenge: query.get('code_challenge'), uri: query.get('redirect_uri') });
  const back = new URLSearchParams({ code, state: query.get('state') ?? '', iss: `${origin}/login/oauth` });
  return { status: 302, headers: { location: `${query.get('redirect_uri')}?${back}` } };
}

/** @type {(form: URLSearchParams) => object} */
function issue(form) {
  if (form.get('client_id') !== 'selvedge' || form.get('client_secret') !== 'a secret') return { error: 'incorrect_client_credentials' };
  const isRefresh = form.get('grant_type') === 'refresh_token';
  const grants = isRefresh ? refreshTokens : codes;
  const key = form.get(isRefresh ? 'refresh_token' : 'code');
  const grant = grants.get(key);
  if (!grants.delete(key)) return { error: isRefresh ? 'bad_refresh_token' : 'bad_verification_code' };
  const challenge = createHash('sha256').update(form.get('code_verifier') ?? '').digest('base64url');
  if (!isRefresh && challenge !== grant.challenge) return { error: 'bad_verification_code' };
  if (!isRefresh && form.get('redirect_uri') !== grant.uri) return { error: 'redirect_uri_mismatch' };
  const tokens = { access_token: `gho_${randomUUID()}`, refresh_token: `ghr_${randomUUID()}` };
  accessTokens.set(tokens.access_token, { ...grant, period: settings.period });
  refreshTokens.set(tokens.refresh_token, grant);
  return { ...tokens, expires_in: 28800, scope: grant.scope, token_type: 'bearer' };
}

/** @type {(url: URL, items: object[], headers?: Record<string, string>) => Answer} */
function page(url, items, headers = {}) {
  const size = Math.min(Number(url.searchParams.get('per_page') ?? 30), 100);
  const number = Number(url.searchParams.get('page') ?? 1);
  if (number > 1 && settings.fault === 'page') return failure(502, 'Server Error');
  const link = `<${origin}${url.pathname}?per_page=${size}&page=${number + 1}>; rel="next"`;
  return { headers: number * size < items.length ? { ...headers, link } : headers, body: items.slice((number - 1) * size, number * size) };
}

/** @type {(url: URL, token?: string) => Answer} */
function api(url, token) {
  const path = url.pathname.replace('/api/v3', '');
  if (path.startsWith('/orgs/')) return path === `/orgs/${settings.organisation}` ? { body: own() } : failure(404, 'Not Found');
  const grant = accessTokens.get(token);
  if (grant?.period !== settings.period) return failure(401, 'Bad credentials');
  if (settings.fault === 'stray' && grant.user === settings.user) {
    settings.fault = 'none';
    refreshTokens.clear();
    return failure(401, 'Bad credentials');
  }
  if (grant.user === settings.limited) {
    const reset = String(Math.floor(Date.now() / 1000) + 3000);
    return failure(403, `API rate limit exceeded for user ID ${grant.user}.`, { 'x-ratelimit-remaining': '0', 'x-ratelimit-reset': reset });
  }
  const user = { id: Number(grant.user), login: `octocat${grant.user}`, name: null, email: null };
  if (path === '/user') return { body: user };
  if (path === '/user/memberships/orgs') {
    const standing = settings.membership === 'pending' ? { state: 'pending', role: 'member' } : { state: 'active', role: settings.membership };
    const all = [{ state: 'active', role: 'admin', organization: other(), user }, { ...standing, organization: own(), user }];
    return page(url, all.filter(({ role }) => role !== 'none'));
  }
  if (path === '/user/teams') {
    // These fill the first page, and one has the name of a team that has access.
    const others = Array.from({ length: 100 }, (_, at) => ({ id: 100 + at, slug: at ? `team-${at}` : 'staff', parent: null, organization: other() }));
    if (settings.fault === 'sso') return page(url, others, { 'x-github-sso': 'partial-results; organizations=7' });
    return page(url, [...others, team(TEAMS.indexOf(settings.team) + 1)]);
  }
  const id = /^\/organizations\/7\/team\/([1-4])$/.exec(path)?.[1];
  return id ? { body: team(Number(id)) } : failure(404, 'Not Found');
}

/** @type {(url: URL, headers: import('node:http').IncomingHttpHeaders, form: string) => Answer} */
function route(url, headers, form) {
  const [, first, name, value] = url.pathname.split('/');
  if (first === 'control') return { body: Object.assign(settings, { [name]: value }) };
  if (url.pathname === '/login/oauth/authorize') return authorise(url.searchParams);
  if (url.pathname === '/login/oauth/access_token') {
    const body = issue(new URLSearchParams(form));
    return { body: headers.accept === 'application/json' ? body : String(new URLSearchParams(Object.entries(body))) };
  }
  if (!headers['user-agent']) return { status: 403, body: 'Request forbidden by administrative rules.' };
  return first === 'api' ? api(url, headers.authorization?.split(' ')[1]) : failure(404, 'Not Found');
}

http.createServer(async (request, response) => {
  let form = '';
  for await (const chunk of request) form += chunk;
  const { status = 200, headers, body } = route(new URL(request.url ?? '', origin), request.headers, form);
  response.writeHead(status, headers).end(typeof body === 'string' ? body : JSON.stringify(body));
}).listen(Number(process.argv[2]), '127.0.0.1');
