// The dashboard's view of entities: their groups, their keys with runs and history, and a form that calls a method.

/**
 * @typedef {{group: number, state: string, leader: string | null, voters: string[], missing: string[],
 *   lag: number}} EntityGroup
 * @typedef {{archive_seconds: number | null, standby_seconds: number | null, closed: boolean}} EntityLags
 * @typedef {{entity: string, name: string, built_groups: number, obstacle: string | null}} EntityIndex
 * @typedef {{name: string, kind: string, begun_ms: number, ended_ms: number | null, failures: number, outcome: string}} RunAwait
 * @typedef {{key: string, name: string, workflow: string, started_ms: number, state: string, cancelled: boolean,
 *   waits_for: string[], due_ms: number | null, error: string | null, awaits: RunAwait[]}} EntityRun
 * @typedef {{key: string, name: string, workflow: string, started_ms: number, ended_ms: number, outcome: string,
 *   trace_id: string | null, await_count: number, awaits: RunAwait[]}} EndedRun
 * @typedef {{at_ms: number, method: string, source: string, by: string | null, declined: boolean, request: string | null,
 *   trace_id: string | null}} PastCall
 * @typedef {{entity: string, method: string, writes: boolean, names: string[]}} MethodRoute
 */

const ENTITY_KEYS_SHOWN = 50;
const GROUPS_EVERY_MS = 2000;
/** The worst comes first. */
const GROUP_STATES = ["lost", "no majority", "no leader", "at risk", "healing", "moving", "ok"];

/** The routes of methods, by their labels in the form. @type {Map<string, MethodRoute>} */
const methodRoutes = new Map();
/** The names of the entities, once they have been asked for. @type {Promise<string[]> | null} */
let entityNames = null;
/** The query for the key that was chosen last. A late answer for another one is dropped. @type {URLSearchParams | null} */
let shownKey = null;

/** @param {number | null} ms */
const time = (ms) => (ms === null ? "" : new Date(ms).toLocaleString());

/** @param {{entities: string[], groups: EntityGroup[], indexes: EntityIndex[], lags: EntityLags, waits_for: string | null}} status */
function showGroups({ entities, groups, indexes, lags, waits_for: waitsFor }) {
  /** @param {EntityGroup} group */
  const rank = (group) => GROUP_STATES.indexOf(group.state);
  const rows = groups.sort((one, other) => rank(one) - rank(other)).map((group) => [
    String(group.group),
    make("span", `badge ${group.state === "ok" ? "good" : rank(group) < GROUP_STATES.indexOf("at risk") ? "bad" : "warn"}`, group.state),
    group.leader ?? "", group.voters.join(" "), group.missing.join(" "), String(group.lag),
  ]);

  offer("entities-search", "entity", entities);
  show("#entities-summary", waitsFor ?? `${groups.filter((group) => group.state === "ok").length} of ${groups.length} groups are ok`);
  show("#entities-lags", lags.archive_seconds === null ? "" : `The archive is ${lags.archive_seconds} s behind. `,
    lags.standby_seconds === null ? "" : `This standby is ${lags.standby_seconds} s behind. `, lags.closed ? "The entities are closed." : "");
  show("#entities-groups", table(["#Group", "State", "Leader", "Voters", "Missing", "#Lag"], rows));

  const built = indexes.map((index) => [index.entity, index.name, `${index.built_groups} of ${groups.length}`, index.obstacle ?? ""]);
  show("#entities-indexes", built.length ? table(["Entity", "Index", "Built in groups", "Obstacle"], built) : "");
}

async function openEntities() {
  const signal = beginRequests();
  while (!signal.aborted) {
    try {
      const status = await get("/admin/entities", signal);
      showGroups(status);
      if (!methodRoutes.size) await offerRoutes(status.entities, signal);
    } catch (error) {
      if (signal.aborted || (error instanceof Refusal && error.status < 503)) throw error;
      show("#entities-summary", describe(error));
    }
    await pause(GROUPS_EVERY_MS);
  }
}

/** @param {string} label @param {() => Promise<void>} action @returns {Content[]} */
function entityButton(label, action) {
  return [button(label, "quiet", () => attempt("#entities-error", action)), " "];
}

/** @param {Record<string, string>} wanted the entity, the key, the field, and perhaps `after` */
async function showElements(wanted) {
  const query = new URLSearchParams({ ...wanted, limit: String(ENTITY_KEYS_SHOWN) });
  /** @type {{elements: {key: unknown, value: unknown}[], next: string | null}} */
  const { elements, next } = await getExactly(`/admin/backup/entities/elements?${query}`, AbortSignal.timeout(REQUEST_WITHIN_MS));

  const rows = elements.map(({ key, value }) => [JSON.stringify(key), JSON.stringify(value)]);
  const more = next ? entityButton("Next elements", () => showElements({ ...wanted, after: next })) : [];
  replaceContent("#entities-elements", ...more, table(["Key", "Value"], rows));
}

/** @param {Content[]} content */
function showEntityKeys(...content) {
  shownKey = null;
  replaceContent("#entities-keys", ...content);
  ["key", "runs", "history", "fields", "elements"].forEach((part) => show(`#entities-${part}`));
}

async function listLargestKeys() {
  /** @type {{entity: string, key: string, bytes: number}[]} */
  const keys = await get("/admin/backup/entities/largest");
  const buttons = keys.flatMap(({ entity, key, bytes }) => entityButton(`${entity} ${key}: ${bytes / 1024} KiB`, () => showEntityKey(entity, key)));
  showEntityKeys(...buttons, keys.length ? "" : "No key with collections has 64 KiB or more.");
}

/** @param {string} entity @param {string} key */
async function showEntityKey(entity, key) {
  const query = (shownKey = new URLSearchParams({ entity, key }));
  field("entities-call", "key").value = key;
  const { runs = [], ...found } = await getExactly(`/admin/backup/entities/key?${query}`, AbortSignal.timeout(REQUEST_WITHIN_MS));
  if (shownKey !== query) return;
  show("#entities-key", JSON.stringify({ key, ...found }, null, 2));
  showRuns(entity, JSON.parse(JSON.stringify(runs)));

  /** @type {{field: string}[]} */
  const collections = found.collections;
  replaceContent("#entities-fields", ...collections.flatMap((it) => entityButton(`Elements of ${it.field}`, () => showElements({ entity, key, field: it.field }))));
  show("#entities-elements");
  show("#entities-history");

  const history = await get(`/admin/backup/entities/history?${query}`);
  if (shownKey === query) showHistory(history);
}

/**
 * The awaits of a run, each with a bar from its start to its end.
 * @param {RunAwait[]} awaits @param {number} startedMs @param {number | null} endedMs null while the run goes on
 * @returns {HTMLElement}
 */
function timeline(awaits, startedMs, endedMs) {
  const lastMs = endedMs ?? Math.max(Date.now(), ...awaits.map((it) => it.ended_ms ?? it.begun_ms));
  /** @param {number} ms */
  const position = (ms) => Math.min(99, Math.max(0, (99 * (ms - startedMs)) / Math.max(1, lastMs - startedMs)));

  const rows = awaits.map((it) => {
    const [begin, end] = [position(it.begun_ms), position(it.ended_ms ?? lastMs)];
    const shape = { class: `timeline ${it.failures ? "bad" : ""}`, viewBox: "0 0 100 1", preserveAspectRatio: "none", "aria-hidden": "true" };
    return [
      it.name, it.kind, shortTime(Math.max(0, it.begun_ms - startedMs)), it.ended_ms === null ? "open" : shortTime(Math.max(0, it.ended_ms - it.begun_ms)),
      draw("svg", shape, draw("rect", { x: begin, width: Math.max(0, end - begin) + 1, height: 1 })), String(it.failures), it.outcome,
    ];
  });
  return table(["Await", "Kind", "#Begun after", "#Took", "Timeline", "#Failures", "Outcome"], rows);
}

/** @param {EndedRun} run @returns {HTMLElement} */
function outcomeBadge({ outcome }) {
  return make("span", `badge ${outcome === "completed" ? "good" : outcome === "cancelled" ? "warn" : "bad"}`, outcome);
}

/** @param {{calls: PastCall[], runs: EndedRun[]}} history */
function showHistory({ calls, runs }) {
  const ofRuns = runs.reverse().flatMap((run) => [
    make("h3", "", `Run ${run.name} of ${run.workflow} `, outcomeBadge(run)),
    make("p", "hint", `From ${time(run.started_ms)} to ${time(run.ended_ms)}.`, run.trace_id ? ` Trace ${run.trace_id}.` : "",
      run.await_count > run.awaits.length ? ` These are the last ${run.awaits.length} of ${run.await_count} awaits.` : ""),
    timeline(run.awaits, run.started_ms, run.ended_ms),
  ]);

  const rows = calls.reverse().map((call) => [
    time(call.at_ms), call.method, `${call.source} ${call.by ?? ""}`, call.declined ? "declined" : "ok", call.request ?? "", call.trace_id ?? "",
  ]);
  const ofCalls = rows.length ? [make("h3", "", "Last calls"), table(["Time", "Method", "By", "Outcome", "Request", "Trace"], rows)] : [];
  replaceContent("#entities-history", ...ofRuns, ...ofCalls);
}

/** @param {string} [after] */
async function listEndedRuns(after) {
  const [entity, prefix] = ["entity", "prefix"].map((name) => field("entities-search", name).value);
  const [workflow, outcome, since, until] = ["workflow", "outcome", "since", "until"].map((name) => field("entities-ended", name).value.trim());
  const query = new URLSearchParams({
    entity, ...(prefix && { prefix }), ...(workflow && { workflow }), ...(outcome && { outcome }), ...(after && { after }),
    ...(since && { since_ms: String(Date.parse(since)) }), ...(until && { until_ms: String(Date.parse(until)) }),
  });
  /** @type {{runs: EndedRun[], next: string | null}} */
  const { runs, next } = await get(`/admin/backup/entities/ended?${query}`);

  showEntityKeys(...(next ? entityButton("Earlier runs", () => listEndedRuns(next)) : []), runs.length ? "" : next ? "None so far." : "No runs. The setting workflows.history_keep says for how long they are kept.");
  const rows = runs.map((run) => [
    make("span", "", ...entityButton(run.key, () => showEntityKey(entity, run.key))), run.name, run.workflow, time(run.ended_ms),
    shortTime(Math.max(0, run.ended_ms - run.started_ms)), outcomeBadge(run),
  ]);
  if (rows.length) replaceContent("#entities-runs", table(["Key", "Run", "Workflow", "Ended", "#Took", "Outcome"], rows));
}

/** Fills the form from the description of the node's routes. @param {string[]} entities @param {AbortSignal} signal */
async function offerRoutes(entities, signal) {
  /** @type {{paths: Record<string, any>}} */
  const { paths } = await get("/openapi.json", signal);
  for (const [path, { get: read, post: write }] of Object.entries(paths)) {
    const [, entity, method] = path.match(/^\/([^/]+)\/\{key\}\/([^/]+)$/) ?? [];
    if (!entities.includes(entity) || read?.responses[200].content["text/event-stream"]) continue;

    /** @type {{name: string, in: string, required?: boolean}[]} */
    const parameters = read?.parameters ?? [];
    const names = write
      ? Object.keys(write.requestBody.content["application/json"].schema.properties)
      : parameters.filter((it) => it.in === "query" && it.required).map((it) => it.name);
    methodRoutes.set(`${entity} ${method}`, { entity, method, writes: Boolean(write), names });
  }

  // Opening a key fills it in. With a method chosen beforehand, one click would then change that key.
  offer("entities-call", "route", ["", ...methodRoutes.keys()]);
  if (methodRoutes.size) suggestArguments();
}

function suggestArguments() {
  const names = methodRoutes.get(field("entities-call", "route").value)?.names ?? [];
  field("entities-call", "arguments").value = `{${names.map((name) => `${JSON.stringify(name)}: null`).join(", ")}}`;
}

/** The query of a read. A text is sent as it is, and anything else as JSON. @param {string} json @returns {URLSearchParams} */
function queryOf(json) {
  const given = Object.entries(parseExactly(json)).filter(([, value]) => value !== null);
  return new URLSearchParams(given.map(([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)]));
}

async function callMethod() {
  const route = methodRoutes.get(field("entities-call", "route").value);
  const key = field("entities-call", "key").value;
  const json = field("entities-call", "arguments").value.trim() || "{}";
  show("#entities-reply");
  if (!route) return;

  // A browser takes these for the names of folders, and would send the request to another route.
  if (key === "." || key === "..") throw new Refusal(400, "A browser cannot call this key. Use the command 'entities call'.");
  try {
    if (JSON.parse(json)?.constructor !== Object) throw new TypeError();
  } catch {
    throw new Refusal(400, 'The arguments are no JSON object such as {"cents": 500}.');
  }

  const path = `/${route.entity}/${encodeURIComponent(key)}/${route.method}`;
  const response = await (route.writes ? request(path, { method: "POST", json }) : request(`${path}?${queryOf(json)}`));
  show("#entities-reply", JSON.stringify(parseExactly(await response.text()), null, 2));
}

keyOpeners.find = async (module) => {
  entityNames ??= get("/admin/entities").then((status) => status.entities, () => ((entityNames = null), []));
  const names = await entityNames;
  if (!names.includes(module)) return null;

  return (key) => {
    location.hash = "#entities";
    offer("entities-search", "entity", names);
    field("entities-search", "entity").value = module;
    showEntityKeys();
    attempt("#entities-error", () => showEntityKey(module, key));
  };
};

/** @param {string} entity @param {EntityRun[]} runs */
function showRuns(entity, runs) {
  /** @param {string} label @param {EntityRun} run */
  const order = (label, { key, name }) => entityButton(label, async () => {
    if (label === "Cancel" && !confirm(`Cancel the run ${name} of ${key}?`)) return;
    await request(`/admin/entities/runs/${label.toLowerCase()}?${new URLSearchParams({ entity, key, run: name })}`, { method: "POST", body: {} });
    await showEntityKey(entity, key);
  });

  const rows = runs.map((run) => [
    make("span", "", ...entityButton(run.key, () => showEntityKey(entity, run.key))), run.name, run.workflow, time(run.started_ms),
    make("span", `badge ${run.state === "stuck" ? "bad" : run.error ? "warn" : "good"}`, run.state, run.cancelled ? ", cancelled" : ""),
    run.error ?? run.waits_for.join(", "), time(run.due_ms),
    make("span", "", ...(run.error ? order("Retry", run) : []), ...(run.cancelled ? [] : order("Cancel", run))),
  ]);
  const timelines = runs.filter((run) => run.awaits.length).flatMap((run) => [make("h3", "", `Run ${run.name} of ${run.workflow}`), timeline(run.awaits, run.started_ms, null)]);
  replaceContent("#entities-runs",
    ...(rows.length ? [table(["Key", "Run", "Workflow", "Started", "State", "Waits for", "Due", "Actions"], rows)] : []), ...timelines);
}

/** @param {boolean} stuck @param {string} [after] */
async function listRuns(stuck, after) {
  const [entity, prefix] = ["entity", "prefix"].map((name) => field("entities-search", name).value);
  const query = new URLSearchParams({ entity, stuck: String(stuck), ...(prefix && { prefix }), ...(after && { after }) });
  /** @type {{runs: EntityRun[], next: string | null}} */
  const { runs, next } = await get(`/admin/backup/entities/runs?${query}`);

  showEntityKeys(...(next ? entityButton("Next runs", () => listRuns(stuck, next)) : []), runs.length ? "" : "No runs.");
  showRuns(entity, runs);
}

async function listEntityKeys() {
  const [entity, prefix] = ["entity", "prefix"].map((name) => field("entities-search", name).value);
  const query = new URLSearchParams({ entity, limit: String(ENTITY_KEYS_SHOWN), ...(prefix && { prefix }) });
  /** @type {{keys: string[], next: string | null}} */
  const { keys, next } = await get(`/admin/backup/entities/keys?${query}`);

  const buttons = keys.flatMap((key) => entityButton(key, () => showEntityKey(entity, key)));
  showEntityKeys(...buttons, next ? "and more" : keys.length ? "" : "No keys.");
}

find("#entities-largest").addEventListener("click", () => attempt("#entities-error", listLargestKeys));
for (const which of ["all", "stuck"]) {
  find(`#entities-${which}-runs`).addEventListener("click", () => attempt("#entities-error", () => listRuns(which === "stuck")));
}
onSubmit("entities-search", "#entities-error", listEntityKeys);
onSubmit("entities-ended", "#entities-error", () => listEndedRuns());
onSubmit("entities-call", "#entities-call-error", callMethod);
field("entities-call", "route").addEventListener("change", suggestArguments);
onOpen("entities", "#entities-error", openEntities);
