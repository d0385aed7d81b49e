// An identity provider for tests: `oidc-provider` with its built-in login form, where any name is accepted.
// Usage: provider.js PORT REDIRECT_URI...
// With ISSUER, it expects a proxy in front that has this URL.
// GET /control/disable/ID disables a user; GET /control/keys replaces the signing keys.
// After GET /control/rotate, each refresh token works once, so killing a broker can sign a user out.
const http = require('node:http');
const { createPrivateKey, generateKeyPairSync } = require('node:crypto');
const { Provider } = require('oidc-provider');

const [port, ...redirectUris] = process.argv.slice(2);
const issuer = process.env.ISSUER ?? `http://127.0.0.1:${port}`;
const disabled = new Set();
let rotates = false;

// Users enter their ID, such as `id-ann`.
const claims = (id) => {
  const name = id.replace(/^id-/, '');
  return { sub: id, email: `${name}@test.example`, email_verified: true, name, preferred_username: name, groups: ['buyers', 'staff'] };
};

let generation = 0;
function start() {
  generation += 1;
  // By way of PEM: Node.js 20 can deadlock if it collects garbage while it exports a key that it has just generated.
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048, privateKeyEncoding: { type: 'pkcs8', format: 'pem' } });
  const key = createPrivateKey(privateKey).export({ format: 'jwk' });
  const started = new Provider(issuer, {
    clients: [{
      client_id: 'selvedge', client_secret: 'a secret', redirect_uris: redirectUris,
      grant_types: ['authorization_code', 'refresh_token'], response_types: ['code'],
    }],
    jwks: { keys: [{ ...key, kid: `k${generation}`, use: 'sig', alg: 'RS256' }] },
    cookies: { keys: ['a key'] },
    claims: { openid: ['sub'], email: ['email', 'email_verified'], profile: ['name', 'preferred_username'], groups: ['groups'] },
    conformIdTokenClaims: false,
    issueRefreshToken: async () => true,
    rotateRefreshToken: () => rotates,
    pkce: { required: () => true },
    findAccount: async (_, id) => (disabled.has(id) ? undefined : { accountId: id, claims: async () => claims(id) }),
  });
  started.proxy = 'ISSUER' in process.env;
  return started;
}

let provider = start();
http.createServer((request, response) => {
  const [, control, action, id] = request.url.split('/');
  if (control !== 'control') return provider.callback()(request, response);
  if (action === 'disable') disabled.add(id);
  if (action === 'rotate') rotates = true;
  if (action === 'keys') provider = start();
  response.end();
}).listen(Number(port), '127.0.0.1', () => console.log('ready'));
