// The views of chat, objects and search. Each shows a bounded part of the data.

/** @typedef {{id: string, text: string, from?: string, sent_at: string}} Message */

const MESSAGES_MAX = 200;
const NAMES_MAX = 500;
const VALUE_CHARACTERS_MAX = 64 * 1024;
const SIBLINGS_MAX = 10;
const RESULTS_IN_A_PAGE = 10;
const RECONNECT_AFTER_MS = 2000;

/** Ends the requests of a view when it is left, or asked for something else. */
let viewRequests = new AbortController();
/** The user whose messages are shown. */
let chatUser = "";

/** @returns {AbortSignal} */
function beginRequests() {
  viewRequests.abort();
  viewRequests = new AbortController();
  return viewRequests.signal;
}

/** @param {Message} message */
function addMessage({ id, text, from, sent_at: sentAt }) {
  const log = find("#messages");
  const lines = /** @type {HTMLElement[]} */ ([...log.children]);
  if (lines.some((line) => line.dataset.id === id)) return;

  const line = make("p", "", make("small", "", `${new Date(sentAt).toLocaleTimeString()} `), make("b", "", from ? `${from} ` : ""), text);
  const isAtEnd = log.scrollTop + log.clientHeight > log.scrollHeight - 40;
  line.dataset.id = id;
  log.insertBefore(line, lines.find((other) => (other.dataset.id ?? "") > id) ?? null);
  if (lines.length >= MESSAGES_MAX) log.firstElementChild?.remove();
  if (isAtEnd) log.scrollTop = log.scrollHeight;
}

/**
 * Follows a log until the connection ends. `EventSource` cannot send a login.
 * @param {string} path @param {AbortSignal} signal
 */
async function followChat(path, signal) {
  // The stream is opened first, so that no message falls between the page and the stream.
  const stream = await request(`${path}/stream`, { accept: "text/event-stream", signal });
  (await get(`${path}/messages?before=end&limit=50`, signal)).messages.forEach(addMessage);
  show("#chat-state", "live");

  let rest = "";
  for await (const piece of pieces(stream)) {
    const lines = (rest + piece).split("\n");
    rest = lines.pop() ?? "";
    lines.filter((line) => line.startsWith("data:")).forEach((line) => addMessage(JSON.parse(line.slice(5))));
  }
}

async function openChat() {
  const signal = beginRequests();
  chatUser = field("chat-user", "user").value;
  show("#messages");
  show("#chat-state");

  while (!signal.aborted) {
    try {
      await followChat(`/chat/users/${encodeURIComponent(chatUser)}`, signal);
    } catch (error) {
      if (signal.aborted || (error instanceof Refusal && error.status < 503)) throw error;
    }
    show("#chat-state", "reconnecting");
    await pause(RECONNECT_AFTER_MS);
  }
}

async function sendMessage() {
  if (field("chat-user", "user").value !== chatUser) attempt("#chat-error", openChat);
  const [from, text] = [field("send", "from"), field("send", "text")];
  const sent = text.value;
  await post(`/chat/users/${encodeURIComponent(chatUser)}/messages`, { text: sent, from: from.value || undefined });
  if (text.value === sent) text.value = "";
}

/**
 * The first names of one of Riak's streamed lists, which are JSON objects in a row.
 * @param {string} path @param {string} kind @param {AbortSignal} signal @returns {Promise<string[]>}
 */
async function firstNames(path, kind, signal) {
  /** @type {string[]} */
  const names = [];
  let rest = "";
  for await (const piece of pieces(await request(`${path}?${kind}=stream`, { signal }))) {
    rest += piece;
    for (let whole; (whole = /^\s*\{(?:[^"}]|"(?:[^"\\]|\\.)*")*\}/.exec(rest)); rest = rest.slice(whole[0].length)) {
      const part = JSON.parse(whole[0]);
      if (part.error) throw new Refusal(503, `The list is incomplete: ${part.error}`);
      names.push(...part[kind]);
    }
    if (names.length > NAMES_MAX) break;
  }
  return names;
}

/** @param {Response} response @returns {Promise<Content[]>} */
async function contentOf(response) {
  let text = "";
  for await (const piece of pieces(response)) if ((text += piece).length > VALUE_CHARACTERS_MAX) break;

  const headers = [...response.headers].filter(([name]) => /^(content-(type|length)|last-modified|x-riak-(meta|index|deleted).*)$/.test(name));
  const isBinary = text.includes("\0") || text.split("\ufffd").length > 1 + text.length / 10;
  const cut = text.length > VALUE_CHARACTERS_MAX ? "\n… (cut here)" : "";
  return [definitions(headers), isBinary ? make("p", "faint", "The value is not text.") : make("pre", "", text.slice(0, VALUE_CHARACTERS_MAX) + cut)];
}

/** @param {string} path @param {string} key @param {AbortSignal} signal */
async function showObject(path, key, signal) {
  show("#object");
  const options = { accept: "text/plain, */*;q=0.5", signal };
  const response = await request(path, options);
  if (response.status !== 300) return show("#object", make("h2", "", key), ...(await contentOf(response)));

  const tags = (await response.text()).split(/\s+/).filter(Boolean).slice(1);
  const sibling = (/** @type {string} */ tag) =>
    request(`${path}?vtag=${encodeURIComponent(tag)}`, options).then(contentOf, (error) => [make("p", "faint", describe(error))]);
  const values = await Promise.all(tags.slice(0, SIBLINGS_MAX).map(sibling));
  show("#object", make("h2", "", `${key} `, make("small", "", counted(tags.length, "sibling"))), ...values.flat());
}

async function browse() {
  const [type, bucket, key] = ["type", "bucket", "key"].map((name) => field("browse", name).value);
  const buckets = `${type ? `/types/${encodeURIComponent(type)}` : ""}/buckets`;
  const keys = `${buckets}/${encodeURIComponent(bucket)}/keys`;
  const open = (/** @type {string} */ name) => showObject(`${keys}/${encodeURIComponent(name)}`, name, beginRequests());
  if (bucket && key) return open(key);

  show("#object");
  show("#names", make("p", "faint", "Listing…"));
  const names = await firstNames(bucket ? keys : buckets, bucket ? "keys" : "buckets", beginRequests()).finally(() => show("#names"));
  const choose = (/** @type {string} */ name) => {
    if (bucket) return open(name);
    field("browse", "bucket").value = name;
    return browse();
  };

  const count = names.length > NAMES_MAX ? `The first ${NAMES_MAX}; type a name for others.` : counted(names.length, bucket ? "key" : "bucket");
  const entries = names.slice(0, NAMES_MAX).map((name) => button(name, "", () => attempt("#objects-error", () => choose(name))));
  find("#names").replaceChildren(make("p", "faint", count), ...entries);
}

/** @param {number} start */
async function search(start = 0) {
  const query = new URLSearchParams({ q: field("find", "q").value, start: String(start), rows: String(RESULTS_IN_A_PAGE) });
  show("#results");
  const { response } = await get(`/solr/${encodeURIComponent(field("find", "index").value)}/select?${query}`, beginRequests());

  const text = (/** @type {unknown} */ value) => (typeof value === "string" ? value : JSON.stringify(value)).slice(0, 2000);
  const documents = response.docs.map((/** @type {object} */ found) => definitions(Object.entries(found).map(([name, value]) => [name, text(value)])));
  const end = start + documents.length;
  const page = (/** @type {string} */ label, /** @type {number} */ first) => button(label, "quiet", () => attempt("#search-error", () => search(first)));
  const pages = [...(start > 0 ? [page("Previous", start - RESULTS_IN_A_PAGE)] : []), ...(end < response.numFound ? [page("Next", end)] : [])];

  const summary = `${counted(response.numFound, "document")}${documents.length ? `, showing ${start + 1} to ${end}` : ""}`;
  find("#results").replaceChildren(make("p", "faint", summary), ...documents, make("p", "inline", ...pages));
}

async function openSearch() {
  // A user with a grant on one index may not list them, and types its name.
  /** @type {{name: string}[]} */
  const indexes = await get("/search/index").catch(() => []);
  show("#indexes", ...indexes.map(({ name }) => new Option(name)));
  field("find", "index").value ||= indexes[0]?.name ?? "";
  if (field("find", "index").value) return search();
  show("#results", make("p", "faint", "Type the name of an index. To create one: ringwork search index create NAME"));
}

onSubmit("chat-user", "#chat-error", openChat);
onSubmit("send", "#chat-error", sendMessage);
onSubmit("browse", "#objects-error", browse);
onSubmit("find", "#search-error", () => search());
