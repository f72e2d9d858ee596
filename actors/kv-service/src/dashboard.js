// The dashboard's view of buckets, keys and objects. It shows a bounded part of them.

const NAMES_MAX = 500;
const VALUE_CHARACTERS_MAX = 64 * 1024;
const SIBLINGS_MAX = 10;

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
