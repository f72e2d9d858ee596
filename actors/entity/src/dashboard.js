// The dashboard's view of the groups of entities, and of their keys.

/**
 * @typedef {{group: number, state: string, leader: string | null, voters: string[], missing: string[],
 *   lag: number}} EntityGroup
 */

const ENTITY_KEYS_SHOWN = 50;
const GROUPS_EVERY_MS = 2000;
/** The worst comes first. */
const GROUP_STATES = ["lost", "no majority", "no leader", "at risk", "healing", "moving", "ok"];

/** @param {{entities: string[], groups: EntityGroup[], waits_for: string | null}} status */
function showGroups({ entities, groups, waits_for: waitsFor }) {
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

/** @param {string} entity @param {string} key */
async function showEntityKey(entity, key) {
  const query = new URLSearchParams({ entity, key });
  const found = await getExactly(`/admin/backup/entities/key?${query}`, AbortSignal.timeout(REQUEST_WITHIN_MS));
  show("#entities-key", JSON.stringify({ key, ...found }, null, 2));
}

async function listEntityKeys() {
  const [entity, prefix] = ["entity", "prefix"].map((name) => field("entities-search", name).value);
  const query = new URLSearchParams({ entity, limit: String(ENTITY_KEYS_SHOWN), ...(prefix && { prefix }) });
  /** @type {{keys: string[], next: string | null}} */
  const { keys, next } = await get(`/admin/backup/entities/keys?${query}`);

  const buttons = keys.flatMap((key) => [button(key, "quiet", () => attempt("#entities-error", () => showEntityKey(entity, key))), " "]);
  replaceContent("#entities-keys", ...buttons, next ? "and more" : keys.length ? "" : "No keys.");
  show("#entities-key");
}

onSubmit("entities-search", "#entities-error", listEntityKeys);
onOpen("entities", "#entities-error", openEntities);
