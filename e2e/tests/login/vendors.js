// Stands in for OpenID providers that only run as services, with the behaviour that their documentation describes.
// It signs in `ann` without asking. Usage: vendors.js PORT
// GET /control/NAME/VALUE changes a setting below; GET /refreshes counts the refresh requests.
const http = require('node:http');
const { createPublicKey, createSign, generateKeyPairSync } = require('node:crypto');

const issuer = `http://127.0.0.1:${process.argv[2]}`;
const pem = { type: 'pkcs8', format: 'pem' };
const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048, privateKeyEncoding: pem });
/** @type {Record<string, string>} */
const settings = {
  // Seconds since the user signed in at the provider.
  age: '0',
  // `asks`: signs the user in again if asked to. `remembers`: never does, like Google. `silent`: sends no `auth_time`.
  session: 'asks',
  // `blocked`: as Entra ID's conditional access. `limited`: 429. `down`: 503.
  tokens: 'issued',
  // `refused`: the client may not have `offline_access`.
  offline: 'allowed',
  // `refused`: the same for `groups`. `dropped`: it is not granted, as if the user had removed it from the URL.
  groups: 'allowed',
  // `omitted`: the answer with the tokens does not say which scopes were granted.
  scope: 'stated',
};
const grants = new Map();
let refreshes = 0;

/** @param {object} claims */
function idToken(claims) {
  const now = Math.floor(Date.now() / 1000);
  const parts = [{ alg: 'RS256' }, { iss: issuer, aud: 'selvedge', sub: 'id-ann', iat: now, exp: now + 60, ...claims }];
  const text = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  return `${text}.${createSign('RSA-SHA256').update(text).sign(privateKey, 'base64url')}`;
}

/** @param {URLSearchParams} asked */
function authorise(asked) {
  const scopes = (asked.get('scope') ?? '').split(' ').filter((scope) => scope !== 'groups' || settings.groups !== 'dropped');
  if (settings.groups === 'refused' && scopes.includes('groups')) return 'error=invalid_scope';
  if (settings.offline === 'refused' && scopes.includes('offline_access')) return 'error=invalid_scope';
  const isTooOld = asked.has('max_age') && Number(settings.age) > Number(asked.get('max_age'));
  if (settings.session === 'asks' && (isTooOld || asked.get('prompt') === 'login')) settings.age = '0';
  const isStrong = asked.get('acr_values') === 'two-factors';
  const saysTime = asked.has('max_age') && settings.session !== 'silent';
  const code = `code-${grants.size}`;
  grants.set(code, {
    scopes,
    // Okta has these only at its UserInfo endpoint, and groups only for their scope.
    info: { sub: 'id-ann', email: 'new@test.example', email_verified: true, groups: scopes.includes('groups') ? ['staff'] : undefined },
    claims: {
      nonce: asked.get('nonce'),
      email: 'new@test.example',
      auth_time: saysTime ? Math.floor(Date.now() / 1000) - Number(settings.age) : undefined,
      amr: isStrong ? ['pwd', 'mfa'] : ['pwd'],
      acr: isStrong ? 'two-factors' : undefined,
    },
  });
  return `code=${code}`;
}

/**
 * @param {URLSearchParams} form
 * @returns {[number, object]}
 */
function tokens(form) {
  const code = form.get('code');
  if (!code) refreshes += 1;
  if (settings.tokens === 'down') return [503, {}];
  if (settings.tokens === 'limited') return [429, { error: 'temporarily_unavailable' }];
  if (settings.tokens === 'blocked') return [400, { error: 'interaction_required', error_description: 'AADSTS53003' }];
  if (!code) return [200, { access_token: 'refreshed' }];
  if (!grants.has(code)) return [400, { error: 'invalid_grant' }];
  const { scopes, claims } = grants.get(code);
  const refresh = scopes.includes('offline_access') ? 'refresh' : undefined;
  const scope = settings.scope === 'stated' ? scopes.join(' ') : undefined;
  return [200, { access_token: code, refresh_token: refresh, scope, id_token: idToken(claims) }];
}

http.createServer(async (request, response) => {
  const url = new URL(request.url ?? '', issuer);
  const [, path, name, value] = url.pathname.split('/');
  /** @type {(status: number, body: unknown) => void} */
  const answer = (status, body) => {
    response.writeHead(status, { 'content-type': 'application/json', 'retry-after': '3000' }).end(JSON.stringify(body));
  };
  let body = '';
  for await (const chunk of request) body += chunk;
  switch (path) {
    case '.well-known':
      return answer(200, {
        issuer, authorization_endpoint: `${issuer}/authorise`, token_endpoint: `${issuer}/tokens`, jwks_uri: `${issuer}/keys`,
        userinfo_endpoint: `${issuer}/info`, scopes_supported: ['openid', 'email', 'profile', 'groups', 'offline_access'],
      });
    case 'keys':
      return answer(200, { keys: [createPublicKey(privateKey).export({ format: 'jwk' })] });
    case 'authorise': {
      const back = `${url.searchParams.get('redirect_uri')}?state=${url.searchParams.get('state')}`;
      return response.writeHead(302, { location: `${back}&${authorise(url.searchParams)}` }).end();
    }
    case 'tokens':
      return answer(...tokens(new URLSearchParams(body)));
    case 'info':
      return answer(200, grants.get(request.headers.authorization?.split(' ')[1])?.info);
    case 'control':
      settings[name] = value;
      return answer(200, {});
    default:
      return answer(200, refreshes);
  }
}).listen(Number(process.argv[2]), '127.0.0.1');
