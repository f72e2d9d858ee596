// A real OpenID provider, whose keys can rotate. Any name logs in, and gets an id that people cannot read.

import { once } from "node:events";
import { createServer } from "node:http";
import Provider from "oidc-provider";
import { endings, newKey, newPort } from "./support.js";

const FORM = '<!doctype html><form method="post"><input name="name" aria-label="Account"></form>';

/** Each configuration is a new provider, so its sessions and grants are kept here. */
const stored = new Map();
const adapter = (kind) => ({
  upsert: async (id, value) => stored.set(kind + id, value).set(kind + value.uid, value),
  find: async (id) => stored.get(kind + id),
  findByUid: async (uid) => stored.get(kind + uid),
  consume: async (id) => (stored.get(kind + id).consumed = true),
  destroy: async (id) => stored.delete(kind + id),
  revokeByGrantId: async (id) => stored.forEach((value, key) => value.grantId === id && stored.delete(key)),
});

export class IdentityProvider {
  port = newPort();
  issuer = `http://127.0.0.1:${this.port}`;
  settings = [`visitors.issuer=${this.issuer}`, "visitors.audience=app"];
  /** The first one signs. */
  keys = [newKey("0")];
  pages = ["https://127.0.0.1/"];
  tokenSeconds = 600;
  keyRequests = 0;
  renewals = 0;
  server = createServer((request, answer) => this.serve(request, answer));

  /** Applies the fields above. */
  configure() {
    const page = { client_id: "app", token_endpoint_auth_method: "none", grant_types: ["authorization_code", "refresh_token"] };
    const machine = { client_id: "machine", client_secret: "secret", grant_types: ["client_credentials"], response_types: [] };
    const resource = { scope: "", audience: "app", accessTokenFormat: "jwt" };
    this.provider = new Provider(this.issuer, {
      adapter,
      clients: [{ ...page, redirect_uris: this.pages }, machine],
      jwks: { keys: this.keys.map((key) => key.secret) },
      cookies: { keys: ["tests"] },
      features: {
        devInteractions: { enabled: false },
        clientCredentials: { enabled: true },
        resourceIndicators: { getResourceServerInfo: () => resource },
      },
      ttl: { IdToken: this.tokenSeconds, AccessToken: 600, ClientCredentials: 600, Grant: 3600, Interaction: 600, RefreshToken: 3600, Session: 3600 },
      clientBasedCORS: () => true,
      findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, name: atob(accountId) }) }),
      claims: { profile: ["name"] },
      conformIdTokenClaims: false,
    });
    this.provider.on("grant.success", ({ oidc }) => (this.renewals += oidc.params.grant_type === "refresh_token"));
  }

  rotate() {
    this.keys.unshift(newKey(String(this.keys.length)));
    this.configure();
  }

  async serve(request, answer) {
    this.keyRequests += request.url === "/jwks";
    if (!request.url.startsWith("/interaction/")) return this.provider.callback()(request, answer);
    if (request.method === "GET") return answer.setHeader("content-type", "text/html").end(FORM);

    const accountId = btoa(new URLSearchParams(Buffer.concat(await request.toArray()).toString()).get("name"));
    const grant = new this.provider.Grant({ accountId, clientId: "app" });
    grant.addOIDCScope("openid profile offline_access");
    await this.provider.interactionFinished(request, answer, { login: { accountId }, consent: { grantId: await grant.save() } });
  }

  async start() {
    this.configure();
    endings.push(() => this.stop());
    await once(this.server.listen(this.port, "127.0.0.1"), "listening");
    return this;
  }

  stop() {
    this.server.close();
    this.server.closeAllConnections();
  }

  /** An access token for the visitor `machine`. */
  async token() {
    const body = new URLSearchParams({ grant_type: "client_credentials", resource: "urn:app" });
    const answer = await fetch(`${this.issuer}/token`, { method: "POST", body, headers: { authorization: `Basic ${btoa("machine:secret")}` } });
    return (await answer.json()).access_token;
  }
}
