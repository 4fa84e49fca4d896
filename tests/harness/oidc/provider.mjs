// An identity provider on loopback: node provider.mjs PACKAGES PORT CERTIFICATE KEY ACCOUNTS
//
// ACCOUNTS is a JSON file, read at each sign-on: {"ada": {"groups": ["platform"]}}. Every password is right.
// As the standard has it, the claims of scopes are at the userinfo endpoint and not in the ID token.
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { pathToFileURL } from 'node:url';

const [packages, port, certificate, key, accounts] = process.argv.slice(2);
const { default: Provider } = await import(pathToFileURL(`${packages}/oidc-provider/lib/index.js`));
const issuer = `https://127.0.0.1:${port}`;
const device = 'urn:ietf:params:oauth:grant-type:device_code';

const provider = new Provider(issuer, {
  clients: [{
    client_id: 'strongroom',
    application_type: 'native',
    token_endpoint_auth_method: 'none',
    redirect_uris: ['http://127.0.0.1/signed-on'],
    grant_types: ['authorization_code', device],
  }, {
    client_id: 'with-secret',
    client_secret: 'c4n4ry+secret/of:the%client',
    application_type: 'native',
    redirect_uris: ['http://127.0.0.1/signed-on'],
    grant_types: ['authorization_code', device],
  }],
  claims: { openid: ['sub'], email: ['email', 'email_verified'], groups: ['groups'], roles: ['realm_access'] },
  scopes: ['openid', 'email', 'groups', 'roles'],
  features: { deviceFlow: { enabled: true } },
  cookies: { keys: ['only for tests'] },
  findAccount: (_context, id) => {
    const known = JSON.parse(readFileSync(accounts));
    if (!(id in known)) return undefined;
    const claims = { sub: `subject-of-${id}`, email: `${id}@example.org`, email_verified: true };
    return { accountId: id, claims: () => ({ ...claims, ...known[id] }) };
  },
});
provider.on('server_error', (_context, error) => console.error(error));
createServer({ cert: readFileSync(certificate), key: readFileSync(key) }, provider.callback())
  .listen(Number(port), '127.0.0.1');
