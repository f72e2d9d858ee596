// The dashboard's view of buckets, keys and objects. It shows a bounded part of them.

/** @typedef {{type: string, bucket: string, key: string}} ObjectName Percent-encoded, because names can be any bytes. */

const NAMES_MAX = 500;
const VALUE_BYTES_MAX = 64 * 1024;
const SIBLINGS_MAX = 10;

/**
 * The first names of one of Riak's streamed lists, which are JSON objects in a row.
 * @param {string} path @param {string} kind @param {AbortSignal} signal @returns {Promise<string[]>}
 */
async function firstNames(path, kind, signal) {
  /** @type {string[]} */
  const names = [];
  let rest = "";
  const more = { "x-ringwork-percent-encoded": "true" };
  for await (const piece of pieces(await request(`${path}?${kind}=stream`, { more, signal }))) {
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

/** @param {string} encoded @returns {string} A name that is not UTF-8 stays encoded. */
function readable(encoded) {
  try {
    return decodeURIComponent(encoded);
  } catch {
    return `${encoded} (not UTF-8)`;
  }
}

/** @param {string} encoded @returns {{base64: string}} */
function inBatch(encoded) {
  return { base64: btoa(encoded.replace(/%(..)/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)))) };
}

/** @param {string} encoded @returns {boolean} Browsers remove such a name from a path. */
function isDots(encoded) {
  return [".", ".."].includes(readable(encoded));
}

/** @param {Response} response @returns {Promise<Uint8Array>} One byte more than is shown, if there are more. */
async function firstBytes(response) {
  const [reader, all] = [response.body?.getReader(), new Uint8Array(VALUE_BYTES_MAX + 1)];
  let length = 0;
  for (let piece; length < all.length && (piece = (await reader?.read())?.value); length += piece.length) {
    all.set(piece.subarray(0, all.length - length), length);
  }
  await reader?.cancel();
  return all.subarray(0, length);
}

/** @param {Uint8Array} value @param {string} contentType @returns {HTMLElement} */
function textOf(value, contentType) {
  const isCut = value.length > VALUE_BYTES_MAX;
  const decode = (/** @type {string} */ charset) => {
    try {
      return new TextDecoder(charset, { fatal: true }).decode(value.subarray(0, VALUE_BYTES_MAX), { stream: isCut });
    } catch {
      return null;
    }
  };

  const text = decode(/charset="?([^";\s]+)/i.exec(contentType)?.[1] ?? "utf-8") ?? decode("utf-8");
  const isBinary = text === null ? value.some((byte) => byte < 9) : text.includes("\0");
  if (isBinary) return make("p", "faint", "The value is not text.");
  const shown = make("pre", "", (text ?? decode("latin1")) + (isCut ? "\n… (cut here)" : ""));
  return text === null ? make("div", "", shown, make("p", "faint", "It is not UTF-8, and is shown as Latin-1.")) : shown;
}

/** @param {Response} response @returns {Promise<Content[]>} */
async function contentOf(response) {
  const headers = [...response.headers].filter(([name]) => /^(content-(type|length)|last-modified|x-riak-(meta|index|deleted).*)$/.test(name));
  return [definitions(headers), textOf(await firstBytes(response), response.headers.get("content-type") ?? "")];
}

/** @param {string} type @returns {string} */
function bucketsPath(type) {
  return `${type ? `/types/${type}` : ""}/buckets`;
}

/** @param {ObjectName} name @param {AbortSignal} signal @returns {Promise<Content[]>} */
async function valuesByBatch({ type, bucket, key }, signal) {
  const body = { operations: [{ op: "get", type: readable(type) || undefined, bucket: inBatch(bucket), key: inBatch(key) }] };
  const [{ status, error, values }] = (await (await request("/kv/batch", { method: "POST", body, signal })).json()).results;
  if (status >= 400) throw new Refusal(status, error ?? "not found");

  const content = (/** @type {{value: string | {base64: string}, content_type: string}} */ { value, content_type: contentType }) => {
    const raw = typeof value === "string" ? new TextEncoder().encode(value) : Uint8Array.from(atob(value.base64), (byte) => byte.charCodeAt(0));
    return [definitions([["content-type", contentType]]), textOf(raw, contentType)];
  };
  return values.slice(0, SIBLINGS_MAX).flatMap(content);
}

/** @param {ObjectName} name @param {AbortSignal} signal @returns {Promise<Content[]>} */
async function datatypeOf({ type, bucket, key }, signal) {
  const fetched = type && type !== "default"
    ? await getExactly(`${bucketsPath(type)}/${bucket}/datatypes/${key}`, signal)
    : { type: "counter", value: await getExactly(`/buckets/${bucket}/counters/${key}`, signal) };
  return [definitions([["data type", fetched.type]]), textOf(new TextEncoder().encode(JSON.stringify(fetched.value, null, 2)), "")];
}

/** @param {ObjectName} name @param {AbortSignal} signal @returns {Promise<Content[]>} */
async function valuesOf(name, signal) {
  if (isDots(name.bucket) || isDots(name.key)) return valuesByBatch(name, signal);

  const path = `${bucketsPath(name.type)}/${name.bucket}/keys/${name.key}`;
  const options = { accept: "text/plain, */*;q=0.5", signal };
  let isDatatype = false;
  const read = (/** @type {Response} */ response) => {
    isDatatype ||= /^application\/riak_(counter|g?set|map|hll)/.test(response.headers.get("content-type") ?? "");
    return contentOf(response);
  };
  const sibling = (/** @type {string} */ tag) =>
    request(`${path}?vtag=${encodeURIComponent(tag)}`, options).then(read, (error) => [make("p", "faint", describe(error))]);

  const response = await request(path, options);
  const tags = response.status === 300 ? (await response.text()).split(/\s+/).filter(Boolean).slice(1) : [];
  const values = await Promise.all(tags.length ? tags.slice(0, SIBLINGS_MAX).map(sibling) : [read(response)]);
  if (isDatatype) return datatypeOf(name, signal);
  return [tags.length ? make("p", "faint", counted(tags.length, "sibling")) : "", ...values.flat()];
}

/** The bucket that was last chosen from a list. Its field cannot hold every name. */
let chosenBucket = { shown: "", encoded: "" };

async function browse() {
  const [type, typed, key] = ["type", "bucket", "key"].map((name) => encodeURIComponent(field("browse", name).value));
  const bucket = readable(typed) === chosenBucket.shown ? chosenBucket.encoded : typed;
  const open = async (/** @type {string} */ key) => {
    show("#object");
    show("#object", make("h2", "", readable(key)), ...(await valuesOf({ type, bucket, key }, beginRequests())));
  };
  if (bucket && key) return open(key);
  if (isDots(bucket)) throw new Refusal(400, "A browser cannot list a bucket with this name. Type a key.");

  show("#object");
  show("#names", make("p", "faint", "Listing…"));
  const path = bucketsPath(type) + (bucket ? `/${bucket}/keys` : "");
  const names = await firstNames(path, bucket ? "keys" : "buckets", beginRequests()).finally(() => show("#names"));
  const choose = (/** @type {string} */ name) => {
    if (bucket) return open(name);
    field("browse", "bucket").value = readable(name);
    chosenBucket = { shown: field("browse", "bucket").value, encoded: name };
    return browse();
  };

  const count = names.length > NAMES_MAX ? `The first ${NAMES_MAX}; type a name for others.` : counted(names.length, bucket ? "key" : "bucket");
  const entries = names.slice(0, NAMES_MAX).map((name) => button(readable(name), "", () => attempt("#objects-error", () => choose(name))));
  replaceContent("#names", make("p", "faint", count), ...entries);
}

onSubmit("browse", "#objects-error", browse);
onOpen("objects", "#objects-error", browse);

const probedBucket = Object.assign(document.createElement("input"), { name: "bucket", placeholder: "bucket or type/bucket", autocapitalize: "none" });
const probedBucketLabel = Object.assign(make("label", "", "Bucket ", probedBucket), { hidden: true });
find("#probe .wide").before(probedBucketLabel);

probeHooks.push((query) => {
  probedBucketLabel.hidden = query.get("service") !== "kv";
  if (probedBucketLabel.hidden) return true;

  const slash = probedBucket.value.indexOf("/");
  query.set("bucket", probedBucket.value.slice(slash + 1));
  if (slash > 0) query.set("type", probedBucket.value.slice(0, slash));
  return probedBucket.value !== "";
});
