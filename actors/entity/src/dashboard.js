// The dashboard's view of the groups of entities, and of their keys.

/**
 * @typedef {{group: number, state: string, leader: string | null, voters: string[], missing: string[],
 *   lag: number}} EntityGroup
 * @typedef {{archive_seconds: number | null, standby_seconds: number | null, closed: boolean}} EntityLags
 * @typedef {{entity: string, name: string, built_groups: number, obstacle: string | null}} EntityIndex
 * @typedef {{name: string, kind: string, begun_ms: number, ended_ms: number | null, failures: number, outcome: string}} RunAwait
 * @typedef {{key: string, name: string, workflow: string, started_ms: number, state: string, cancelled: boolean,
 *   waits_for: string[], due_ms: number | null, error: string | null, awaits: RunAwait[]}} EntityRun
 */

const ENTITY_KEYS_SHOWN = 50;
const GROUPS_EVERY_MS = 2000;
/** The worst comes first. */
const GROUP_STATES = ["lost", "no majority", "no leader", "at risk", "healing", "moving", "ok"];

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
      showGroups(await get("/admin/entities", signal));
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
  replaceContent("#entities-keys", ...content);
  ["key", "runs", "fields", "elements"].forEach((part) => show(`#entities-${part}`));
}

async function listLargestKeys() {
  /** @type {{entity: string, key: string, bytes: number}[]} */
  const keys = await get("/admin/backup/entities/largest");
  const buttons = keys.flatMap(({ entity, key, bytes }) => entityButton(`${entity} ${key}: ${bytes / 1024} KiB`, () => showEntityKey(entity, key)));
  showEntityKeys(...buttons, keys.length ? "" : "No key with collections has 64 KiB or more.");
}

/** @param {string} entity @param {string} key */
async function showEntityKey(entity, key) {
  const query = new URLSearchParams({ entity, key });
  const { runs = [], ...found } = await getExactly(`/admin/backup/entities/key?${query}`, AbortSignal.timeout(REQUEST_WITHIN_MS));
  show("#entities-key", JSON.stringify({ key, ...found }, null, 2));
  showRuns(entity, JSON.parse(JSON.stringify(runs)));

  /** @type {{field: string}[]} */
  const collections = found.collections;
  replaceContent("#entities-fields", ...collections.flatMap((it) => entityButton(`Elements of ${it.field}`, () => showElements({ entity, key, field: it.field }))));
  show("#entities-elements");
}

/** @param {string} entity @param {EntityRun[]} runs */
function showRuns(entity, runs) {
  /** @param {number | null} ms */
  const time = (ms) => (ms === null ? "" : new Date(ms).toLocaleString());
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
  const awaits = runs.flatMap((run) => run.awaits.map((it) => [run.name, it.name, it.kind, time(it.begun_ms), time(it.ended_ms), String(it.failures), it.outcome]));
  replaceContent("#entities-runs",
    rows.length ? table(["Key", "Run", "Workflow", "Started", "State", "Waits for", "Due", "Actions"], rows) : "",
    awaits.length ? table(["Run", "Await", "Kind", "Begun", "Ended", "#Failures", "Outcome"], awaits) : "");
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
onOpen("entities", "#entities-error", openEntities);
