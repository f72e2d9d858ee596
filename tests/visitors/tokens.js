// Which tokens count, and where their keys come from.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { IdentityProvider } from "./provider.js";
import { KEY, KEY_FILE, WITH_KEY_FILE, cluster, directory, newKey, newPort, nowSeconds, token, until } from "./support.js";

const { LEDGER } = process.env;
const ask = (node, login) => node.ask("GET", "/prices/tea", login);
const status = async (node, login) => (await ask(node, login)).status;
const doctor = (node) => node.run("doctor").catch((error) => error.stdout);

test("wrong tokens are refused", async () => {
  const { nodes: [node] } = await cluster(LEDGER, 1, WITH_KEY_FILE);
  const others = ["RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"].map((alg) => newKey(alg, alg));
  const [weak, forEncryption, foreign] = [newKey("weak", "RS256", 1024), newKey("enc"), newKey("first")];
  others[0].jwk.n = Buffer.from(others[0].jwk.n, "base64url").toString("base64");
  const keys = [...[KEY, weak, ...others].map((key) => key.jwk), { ...forEncryption.jwk, use: "enc" }, { kty: "new" }];
  writeFileSync(KEY_FILE, `\ufeff${JSON.stringify({ keys }, null, 1).replaceAll("\n", "\r\n")}`, "utf16le");

  const unsigned = (alg) => token("ann", {}, { alg }).replace(/\.[^.]*$/, "");
  const right = [
    ...others.map((key) => token("ann", {}, {}, key)),
    token("ä|b", { aud: ["other", "app"], nbf: null, exp: nowSeconds() + 600.5, groups: "x".repeat(9000) }, { typ: "application/AT+JWT", kid: undefined, n: 1 }),
  ];
  for (const login of right) assert((await node.ask("GET", "/clubs/a/who", login)).json()[0]);

  for (const [login, why] of [
    [`${unsigned("none")}.`, /algorithm/],
    [`${unsigned("HS256")}.${createHmac("sha256", KEY.jwk.n).update(unsigned("HS256")).digest("base64url")}`, /algorithm/],
    [token("ann", {}, { alg: "PS256" }), /algorithm/],
    [token("ann", {}, { jwk: foreign.jwk }, foreign), /signature/],
    [token("ann", {}, {}, weak), /no key/],
    [token("ann", {}, {}, forEncryption), /no key/],
    [token("ann", {}, { typ: "logout+jwt" }), /type/],
    [token("ann", {}, { crit: ["x"], x: 1 }), /crit/],
    [token("ann", { iss: "tests/" }), /issuer/],
    [token("ann", { iss: ["tests", "other"] }), /issuers/],
    [token("ann", { aud: "other" }), /audience/],
    ...["iss", "aud", "exp", "sub"].map((name) => [token("ann", { [name]: undefined }), new RegExp(`claim ${name}`)]),
    [token("ann", { exp: nowSeconds() - 11 }), /expired/],
    [token("ann", { nbf: nowSeconds() + 600 }), /not valid yet/],
    [token("ann", { iat: nowSeconds() + 600 }), /not valid yet/],
    [token("ann", { events: {} }), /event/],
    [token("ann", { cnf: {} }), /holder/],
    [token("ann", { groups: "x".repeat(17_000) }), /16 KiB/],
    ...["", "a\0b", "a".repeat(256)].map((id) => [token(id), /1 to 255/]),
    ["dev:ann", /secured/],
  ]) {
    const answer = await node.ask("GET", "/clubs/a/who", login);
    assert.deepEqual([answer.status, answer.headers["www-authenticate"]], [401, "Bearer"], String(why));
    assert.match(answer.json().detail, why);
  }
});

test("keys rotate under load", async () => {
  const provider = await new IdentityProvider().start();
  const settings = [...provider.settings, "visitors.keys_interval=2s", "visitors.requests_per_second=9999"];
  const { nodes, admin } = await cluster(LEDGER, 3, settings);
  const first = await provider.token();
  const socket = await nodes[0].loggedIn(first);

  let count = 0;
  const load = async (node) => {
    while (count < 400) {
      if (++count % 100 === 50) provider.rotate();
      assert.equal(await status(node, await provider.token()), 200);
    }
  };
  await Promise.all([...nodes, ...nodes, ...nodes].map(load));

  // Made-up keys must not make a node flood the provider.
  const before = provider.keyRequests;
  const madeUp = Array.from({ length: 200 }, (_, kid) => token("ann", { iss: provider.issuer }, { kid: `x${kid}` }));
  const unknown = [];
  // The provider runs in this process, so 200 TLS handshakes at once could delay it beyond the node's deadlines.
  while (madeUp.length > 0) unknown.push(...(await Promise.all(madeUp.splice(0, 20).map((login) => status(nodes[0], login)))));
  assert.deepEqual([new Set(unknown), provider.keyRequests - before < 100], [new Set([401]), true]);

  provider.keys.pop();
  provider.configure();
  assert.match((await socket.answer(null)).problem.detail, /withdrawn/);

  const last = await provider.token();
  provider.stop();
  await nodes[0].stop("SIGTERM");
  await nodes[0].start();
  assert.deepEqual([await status(nodes[0], last), await status(nodes[0], first)], [200, 503]);
  assert.match(await doctor(nodes[0]), /visitors: at n1, the keys cannot be renewed/);
  assert.match((await nodes[0].ask("GET", "/metrics", admin)).text, /^ringwork_visitor_keys_failing 1/m);

  await provider.start();
  await until("the keys are renewed", async () => /ok +visitors/.test(await doctor(nodes[0])));

  await nodes[1].stop("SIGTERM");
  nodes[1].settings = nodes[1].settings.map((setting) => setting.replace("audience=", "audience=other-"));
  await nodes[1].start();
  await until("the difference is found", async () => /take different tokens.*n2/.test(await doctor(nodes[0])));
});

test("security ends the login for development", async () => {
  const { nodes: [node] } = await cluster(LEDGER, 1, ["visitors.development_login=true"], false);
  assert.deepEqual((await node.ask("GET", "/clubs/a/who", "dev:%C3%A4")).json(), ["ä", 0]);
  assert.equal((await node.ask("GET", "/clubs/a/count", "dev:ann")).status, 403);

  const socket = await node.loggedIn("dev:ann");
  await node.run("set", "security.required", "true");
  assert.equal((await socket.answer(null)).problem.code, "wrong-token");
  assert.equal(await status(node, "dev:ann"), 401);
});

test("wrong settings stop the start", async () => {
  for (const [settings, why] of [
    [["visitors.development_login=true"], /cannot be on/],
    [["visitors.issuer=https://id.invalid"], /visitors.audience/],
    [["visitors.issuer=http://id.invalid", "visitors.audience=app"], /https:/],
    [["visitors.issuer=tests", "visitors.audience=app", "visitors.keys=README.md"], /no JSON Web Key Set/],
  ]) {
    await assert.rejects(cluster(LEDGER, 1, settings), why);
  }
});

test("the default tokens of common providers are accepted, and their visitors kept apart", async () => {
  // The settings of each provider, and the claims by which its token names the application.
  const shapes = {
    auth0: [{ audience: "https://api" }, { aud: ["https://api", "https://auth0/userinfo"] }],
    clerk: [{ audience: "https://app", audience_claim: "azp" }, { aud: undefined, azp: "https://app" }],
    cognito: [{ audience: "client", audience_claim: "client_id" }, { aud: undefined, client_id: "client" }],
    keycloak: [{ audience: "client", audience_claim: "azp" }, { aud: "account", azp: "client" }],
    apple: [{ audience: "web", other_audiences: ["ios"], id_claim: "email" }, { aud: "ios", email: "ann", email_verified: "true" }],
    supabase: [{ audience: "authenticated" }, { aud: "authenticated" }],
  };
  const keys = Object.fromEntries(Object.keys(shapes).map((name) => [name, newKey("same", "ES256")]));
  const providers = Object.entries(shapes).map(([name, [settings]]) => ({ name, issuer: name, keys: `${directory}/${name}.json`, ...settings }));
  for (const provider of providers) writeFileSync(provider.keys, JSON.stringify({ keys: [keys[provider.name].jwk] }));
  providers.push({ name: "down", issuer: `http://127.0.0.1:${newPort()}`, audience: "app" });

  const { nodes: [node] } = await cluster(LEDGER, 1, [...WITH_KEY_FILE, `visitors.other_providers=${JSON.stringify(providers)}`]);
  const who = async (login) => {
    const answer = (await node.ask("GET", "/clubs/a/who", login)).json();
    return answer.detail ?? answer[0];
  };
  const tokenOf = (name, changes, key = keys[name]) => token("ann", { iss: name, ...shapes[name][1], ...changes }, {}, key);

  assert.equal(await who(token("ann")), "ann");
  for (const [name, [{ audience, audience_claim: claim = "aud" }]] of Object.entries(shapes)) {
    assert.equal(await who(tokenOf(name)), `${name}:ann`);
    assert.match(await who(tokenOf(name, { aud: audience, [claim]: "another" })), /audience/);
    assert.match(await who(tokenOf(name, { aud: audience, [claim]: undefined })), /no valid claim/);
    assert.match(await who(token(`${name}:ann`)), /another provider/);
  }
  assert.match(await who(tokenOf("clerk", {}, keys.apple)), /signature/);
  assert.match(await who(tokenOf("apple", { email_verified: "false" })), /email_verified/);
  assert.match(await who(token("ann", { aud: undefined, azp: "app" })), /no valid claim aud/);
  assert.match(await doctor(node), /with http:.*no keys are known/);
});

test("with the manual's settings, an id stays with its person in all apps", async () => {
  // The claims that each row's provider gives to a person who has a login, and uses an app.
  const rows = {
    "Okta, access token": (person, login) => ({ sub: login, uid: person }),
    "Okta, ID token": (person, login) => ({ sub: person, preferred_username: login }),
    "Microsoft Entra ID, ID token": (person, login, app) => ({ sub: `${app}-${person}`, oid: person, preferred_username: login }),
  };
  const manual = readFileSync(new URL("../../docs/identity-providers.md", import.meta.url), "utf8").split("\n");

  for (const [row, claims] of Object.entries(rows)) {
    const idClaim = manual.find((line) => line.startsWith(`| ${row} |`)).match(/id_claim = "(\w+)"/)?.[1] ?? "sub";
    const { nodes: [node] } = await cluster(LEDGER, 1, [...WITH_KEY_FILE, `visitors.id_claim=${idClaim}`]);
    const idOf = async (...who) => (await node.ask("GET", "/clubs/a/who", token("", claims(...who)))).json()[0];

    assert.equal(await idOf("person-1", "ann@example.org", "web"), "person-1", row);
    assert.equal(await idOf("person-1", "a.lee@example.org", "mobile"), "person-1", row);
    assert.equal(await idOf("person-2", "ann@example.org", "web"), "person-2", row);
  }
});
