// The dashboard's view of the groups of entities, and of their keys.

/**
 * @typedef {{group: number, state: string, leader: string | null, voters: string[], missing: string[],
 *   lag: number}} EntityGroup
 * @typedef {{entity: string, name: string, built_groups: number, obstacle: string | null}} EntityIndex
 */

const ENTITY_KEYS_SHOWN = 50;
const GROUPS_EVERY_MS = 2000;
/** The worst comes first. */
const GROUP_STATES = ["lost", "no majority", "no leader", "at risk", "healing", "moving", "ok"];

/** @param {{entities: string[], groups: EntityGroup[], indexes: EntityIndex[], waits_for: string | null}} status */
function showGroups({ entities, groups, indexes, waits_for: waitsFor }) {
  /** @param {EntityGroup} group */
  const rank = (group) => GROUP_STATES.indexOf(group.state);
  const rows = groups.sort((one, other) => rank(one) - rank(other)).map((group) => [
    String(group.group),
    make("span", `badge ${group.state === "ok" ? "good" : rank(group) < GROUP_STATES.indexOf("at risk") ? "bad" : "warn"}`, group.state),
    group.leader ?? "", group.voters.join(" "), group.missing.join(" "), String(group.lag),
  ]);

  offer("entities-search", "entity", entities);
  show("#entities-summary", waitsFor ?? `${groups.filter((group) => group.state === "ok").length} of ${groups.length} groups are ok`);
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
  ["key", "fields", "elements"].forEach((part) => show(`#entities-${part}`));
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
  const found = await getExactly(`/admin/backup/entities/key?${query}`, AbortSignal.timeout(REQUEST_WITHIN_MS));
  show("#entities-key", JSON.stringify({ key, ...found }, null, 2));

  /** @type {{field: string}[]} */
  const collections = found.collections;
  replaceContent("#entities-fields", ...collections.flatMap((it) => entityButton(`Elements of ${it.field}`, () => showElements({ entity, key, field: it.field }))));
  show("#entities-elements");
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
onSubmit("entities-search", "#entities-error", listEntityKeys);
onOpen("entities", "#entities-error", openEntities);
