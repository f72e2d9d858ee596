// Requests, and the making of elements. Texts become text nodes, so nothing that users have stored runs as HTML.
"use strict";

/** @typedef {Node | string} Content */

const REQUEST_WITHIN_MS = 30_000;

/** The name of the program, which the node has put into the title. */
const PROGRAM = document.title;

/** What comes before the node's paths. A proxy may serve them below a path of its own. */
const ROOT = new URL("../..", /** @type {HTMLScriptElement} */ (document.currentScript).src).href.slice(0, -1);

/**
 * The Authorization header. It is kept nowhere else, so no other page can use it.
 * @type {string | null}
 */
let authorization = null;

/** An answer with an error status. */
class Refusal extends Error {
  /** @param {number} status @param {string} detail */
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }
}

/**
 * Sends a request to this node. `json` is a body that is encoded already. A status of 400 or more is thrown.
 * @param {string} path
 * @param {{method?: string, body?: unknown, json?: string, accept?: string, more?: Record<string, string>, signal?: AbortSignal}} options
 * @returns {Promise<Response>}
 */
async function request(path, { method = "GET", body, json = JSON.stringify(body), accept = "application/json", more, signal } = {}) {
  const headers = new Headers({ accept, ...more });
  if (authorization) headers.set("authorization", authorization);
  if (json !== undefined) headers.set("content-type", "application/json");

  // Without `omit`, the browser would ask for the password itself, and then send it for every page of this node.
  const response = await fetch(ROOT + path, {
    method, headers, body: json, credentials: "omit", cache: "no-store",
    signal: signal ?? AbortSignal.timeout(REQUEST_WITHIN_MS),
  });
  if (response.status < 400) return response;

  if (response.status === 401) askForLogin();
  const text = await response.text();
  throw new Refusal(response.status, explanation(text) || `The node answered with status ${response.status}.`);
}

/**
 * The reason in an error: a field of its JSON, or else its text.
 * @param {string} text
 * @returns {string}
 */
function explanation(text) {
  try {
    const problem = JSON.parse(text);
    return String(problem.detail ?? problem.error?.msg ?? text);
  } catch {
    return text.trim();
  }
}

/** @param {string} path @param {AbortSignal} [signal] @returns {Promise<any>} */
async function get(path, signal) {
  return (await request(path, { signal })).json();
}

/**
 * Like `get`, for users' data: `JSON.stringify` gives each number with the digits that it had.
 * @param {string} path @param {AbortSignal} signal @returns {Promise<any>}
 */
async function getExactly(path, signal) {
  return parseExactly(await (await request(path, { signal })).text());
}

/** @param {string} json @returns {any} */
function parseExactly(json) {
  /** @type {(name: string, value: unknown, context?: {source: string}) => unknown} */
  const keepDigits = (_, value, context) => {
    if (typeof value !== "number" || String(value) === context?.source) return value;
    if (context) return /** @type {any} */ (JSON).rawJSON(context.source);
    // Older browsers do not pass the text.
    return Math.abs(value) > Number.MAX_SAFE_INTEGER ? `about ${value}` : value;
  };
  return JSON.parse(json, keepDigits);
}

/** @param {string} path @param {unknown} body @returns {Promise<any>} */
async function post(path, body = {}) {
  return (await request(path, { method: "POST", body })).json();
}

/**
 * The body of an answer, in pieces of text. Leaving the loop closes the connection.
 * @param {Response} response
 * @returns {AsyncGenerator<string>}
 */
async function* pieces(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let next = await reader?.read(); next && !next.done; next = await reader?.read()) yield next.value;
  } finally {
    reader?.cancel().catch(() => {});
  }
}

/** @param {number} ms @returns {Promise<void>} */
function pause(ms) {
  return new Promise((done) => setTimeout(done, ms));
}

/** @param {string} selector @returns {HTMLElement} */
function find(selector) {
  return /** @type {HTMLElement} */ (document.querySelector(selector));
}

/** @param {string} form @param {string} name @returns {HTMLInputElement} */
function field(form, name) {
  return /** @type {HTMLInputElement} */ (find(`#${form} [name=${name}]`));
}

/** @param {string} tag @param {string} className @param {Content[]} children @returns {HTMLElement} */
function make(tag, className, ...children) {
  const element = document.createElement(tag);
  element.className = className;
  element.append(...children);
  return element;
}

/** @param {string} tag @param {Record<string, string | number>} attributes @param {Content[]} children @returns {Element} */
function draw(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @param {string} label @param {string} className @param {() => unknown} action @returns {HTMLElement} */
function button(label, className, action) {
  const element = make("button", className, label);
  element.addEventListener("click", action);
  return element;
}

/**
 * A heading that begins with # is that of numbers.
 * @param {string[]} headings @param {Content[][]} rows @returns {HTMLElement}
 */
function table(headings, rows) {
  /** @type {(tag: string, cells: Content[]) => HTMLElement} */
  const row = (tag, cells) => make("tr", "", ...cells.map((cell, at) => make(tag, headings[at][0] === "#" ? "number" : "", cell)));
  const head = row("th", headings.map((heading) => heading.replace("#", "")));
  return make("table", "", make("thead", "", head), make("tbody", "", ...rows.map((cells) => row("td", cells))));
}

/** @param {[string, string][]} pairs @returns {HTMLElement} */
function definitions(pairs) {
  return make("dl", "", ...pairs.flatMap(([name, value]) => [make("dt", "", name), make("dd", "", value)]));
}

/**
 * Replaces the content unless it is the same, so that a selection of text stays.
 * @param {string} selector @param {Content[]} children
 */
function show(selector, ...children) {
  const place = find(selector);
  const next = place.cloneNode(false);
  /** @type {Element} */ (next).append(...children);
  if (!place.isEqualNode(next)) replaceContent(selector, ...next.childNodes);
}

/**
 * If the keyboard's focus was inside, it goes to the control with the same text, or else to the element itself.
 * @param {string} selector @param {Content[]} children
 */
function replaceContent(selector, ...children) {
  const [place, focused] = [find(selector), document.activeElement];
  place.replaceChildren(...children);
  if (!focused || focused.isConnected) return;

  const controls = /** @type {HTMLElement[]} */ ([...place.querySelectorAll("a, button")]);
  if (!place.hasAttribute("tabindex")) place.tabIndex = -1;
  (controls.find((control) => control.textContent === focused.textContent) ?? place).focus({ preventScroll: true });
}

/** @param {string} form @param {string} name @param {string[]} choices */
function offer(form, name, choices) {
  const select = field(form, name);
  const chosen = select.value;
  show(`#${form} [name=${name}]`, ...choices.map((choice) => new Option(choice)));
  const wanted = choices.includes(chosen) ? chosen : choices[0];
  if (select.value !== wanted) select.value = wanted;
}

/** @param {unknown} error @returns {string} */
function describe(error) {
  return error instanceof Refusal ? error.message : "This node does not answer.";
}

/**
 * Runs an action, and shows its error in an element.
 * @param {string} selector @param {() => Promise<unknown>} action
 */
async function attempt(selector, action) {
  show(selector);
  try {
    await action();
  } catch (error) {
    if (!(error instanceof DOMException && error.name === "AbortError")) show(selector, describe(error));
  }
}

/** @param {string} form @param {string} errors @param {() => Promise<unknown>} action */
function onSubmit(form, errors, action) {
  find(`#${form}`).addEventListener("submit", (event) => {
    event.preventDefault();
    attempt(errors, action);
  });
}

/** Ends the requests of a view when it is left, or asked for something else. */
let viewRequests = new AbortController();

/** @returns {AbortSignal} */
function beginRequests() {
  viewRequests.abort();
  viewRequests = new AbortController();
  return viewRequests.signal;
}

/** What fills each view when it is shown. @type {Map<string, () => Promise<void>>} */
const viewOpeners = new Map();

/** @param {string} view @param {string} errors @param {() => Promise<unknown>} action */
function onOpen(view, errors, action) {
  viewOpeners.set(view, () => attempt(errors, action));
}

/**
 * A module's view may put a function here. It gives what opens a key in that view, or null for another module.
 * @type {{find: (module: string) => Promise<((key: string) => void) | null>}}
 */
const keyOpeners = { find: async () => null };

/** @param {number} ms @returns {string} */
function shortTime(ms) {
  if (ms >= 120_000) return duration(ms);
  return ms >= 1000 ? `${amount(ms / 1000)} s` : ms < 0.05 ? "< 0.1 ms" : `${amount(ms)} ms`;
}

/** @param {number | null | undefined} count @returns {string} */
function bytes(count) {
  if (count == null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  const value = count / 1024 ** power;
  return `${value.toFixed(power > 0 && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {number} ms @returns {string} */
function duration(ms) {
  const units = Object.entries({ day: 86_400_000, hour: 3_600_000, minute: 60_000 });
  const [unit, length] = units.find(([, length]) => ms >= 2 * length) ?? ["second", 1000];
  return counted(Math.max(0, Math.floor(ms / length)), unit);
}

/** Puts n2 before n10. */
const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number} value @returns {string} */
function amount(value) {
  return value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
}

/** @param {number} count @param {string} noun @returns {string} */
function counted(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}
