// Logs in with a name under `dev`, and otherwise with OpenID Connect's code flow and PKCE. The page's address is the
// redirect URI, and `visitors.audience` the client id. Your provider's own library can replace this file.

/** @type {{ issuer: string | null, audience: string, development: boolean, urls: string[] }} */
export const settings = await (await fetch("entities/login")).json();
const client = { client_id: settings.audience, redirect_uri: new URL(".", location.href).href };

/** @param {Uint8Array} bytes @returns {string} */
const base64url = (bytes) => btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
/** @returns {string} */
const secret = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/** @param {string} url @param {RequestInit} [request] @returns {Promise<any>} */
async function ask(url, request) {
  return (await fetch(url, { ...request, signal: AbortSignal.timeout(10_000) })).json();
}

/** @returns {Promise<{ authorization_endpoint: string, token_endpoint: string, scopes_supported?: string[] }>} */
function provider() {
  if (!settings.issuer) throw new Error("nobody can log in, because the node has no visitors.issuer");
  return ask(`${settings.issuer.replace(/\/$/, "")}/.well-known/openid-configuration`);
}

/** @param {Record<string, string>} grant @returns {Promise<void>} */
async function fetchTokens(grant) {
  const tokens = await ask((await provider()).token_endpoint, { method: "POST", body: new URLSearchParams({ ...client, ...grant }) });
  if (tokens.error === "invalid_grant") sessionStorage.removeItem("refresh");
  if (!tokens.id_token) throw new Error(`the login has failed: ${tokens.error_description ?? tokens.error}`);

  sessionStorage.token = tokens.id_token;
  if (tokens.refresh_token) sessionStorage.refresh = tokens.refresh_token;
}

/** Leaves or reloads the page. @param {string} name Only for development. @returns {Promise<void>} */
export async function logIn(name) {
  if (settings.development) {
    sessionStorage.token = `dev:${encodeURIComponent(name)}`;
    return location.reload();
  }

  const { authorization_endpoint: endpoint, scopes_supported: supported } = await provider();
  const [url, state, verifier] = [new URL(endpoint), secret(), secret()];
  const challenge = base64url(new Uint8Array(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier))));
  sessionStorage.attempt = JSON.stringify({ state, verifier, hash: location.hash });

  // Providers refuse scopes that they do not list. `offline_access` asks for a refresh token, and needs consent.
  const scopes = ["openid", ...["profile", "offline_access"].filter((scope) => supported?.includes(scope) ?? scope === "profile")];
  const prompts = scopes.includes("offline_access") ? ["consent"] : [];
  // After a logout, the provider must not take its own session for the next person's.
  if (sessionStorage.isLoggedOut) prompts.unshift("login");

  const wanted = { response_type: "code", scope: scopes.join(" "), prompt: prompts.join(" "), state };
  const query = { ...client, ...wanted, code_challenge: challenge, code_challenge_method: "S256" };
  Object.entries(query).forEach(([key, value]) => value && url.searchParams.set(key, value));
  location.assign(url);
}

/** Ends a login that has come back from the provider. @returns {Promise<boolean>} Whether there is a token. */
export async function resume() {
  const [query, attempt] = [new URLSearchParams(location.search), JSON.parse(sessionStorage.attempt ?? "{}")];
  if (query.get("state") === attempt.state) {
    sessionStorage.removeItem("attempt");
    history.replaceState(null, "", client.redirect_uri + attempt.hash);
    if (query.has("error")) throw new Error(`the login has failed: ${query.get("error_description") ?? query.get("error")}`);
    await fetchTokens({ grant_type: "authorization_code", code: query.get("code") ?? "", code_verifier: attempt.verifier });
  }
  return "token" in sessionStorage;
}

/** The name in the token, if it is a JWT that has one. @returns {string | undefined} */
export function ownName() {
  if (settings.development) return undefined;
  const payload = atob(sessionStorage.token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/"));
  const claims = JSON.parse(new TextDecoder().decode(Uint8Array.from(payload, (letter) => letter.charCodeAt(0))));
  return claims.name ?? claims.preferred_username ?? claims.username ?? claims["cognito:username"];
}

/** @returns {boolean} */
export const canRenew = () => "refresh" in sessionStorage;

/** A refresh token can be used once, so all callers share a renewal. @type {Promise<void> | undefined} */
let renewal;

/** @param {{ renew: boolean }} wanted @returns {Promise<string>} */
export async function getToken({ renew }) {
  if (renew && canRenew()) {
    renewal ??= fetchTokens({ grant_type: "refresh_token", refresh_token: sessionStorage.refresh });
    await renewal.finally(() => (renewal = undefined));
  }
  return sessionStorage.token;
}

/** @returns {void} */
export function logOut() {
  sessionStorage.clear();
  sessionStorage.isLoggedOut = true;
  location.reload();
}
