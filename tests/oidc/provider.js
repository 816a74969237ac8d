// An OpenID provider for tests, run by `scripts/harness/oidc serve`. It signs in anyone: the login hint is USER or USER,GROUP.
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createRequire } from "node:module";

// The packages are in NODE_PATH, which only `require` searches.
const { default: Provider } = await import(createRequire(import.meta.url).resolve("oidc-provider"));
const [issuer, directory] = process.argv.slice(2);
const groups = new Map();

const provider = new Provider(issuer, {
  clients: ["kubernetes", "other"].map((id) => ({
    client_id: id,
    grant_types: ["implicit"],
    response_types: ["id_token"],
    redirect_uris: [`${issuer}/done`],
    token_endpoint_auth_method: "none",
  })),
  claims: { openid: ["sub", "groups"] },
  cookies: { keys: [randomUUID()] },
  features: { devInteractions: { enabled: false } },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: groups.get(sub) }) }),
  jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
});

provider.use(async (context, next) => {
  if (!context.path.startsWith("/interaction/")) return next();
  const { params } = await provider.interactionDetails(context.req, context.res);
  const [accountId, group] = params.login_hint.split(",");
  groups.set(accountId, group && [group]);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope("openid");
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  context.redirect(await provider.interactionResult(context.req, context.res, result));
});

const { hostname, port } = new URL(issuer);
const tls = { cert: readFileSync(`${directory}/server.crt`), key: readFileSync(`${directory}/server.key`) };
createServer(tls, provider.callback()).listen(port, hostname, () => console.log("listening"));
