// The view of the methods, steps and effects, and of the busiest keys.

/**
 * @typedef {{mean_ms: number, p99_ms: number | null}} Latency
 * @typedef {{module: string, kind: string, name: string, per_second: number, declined_per_second: number,
 *   failed_per_second: number, total: number, total_failed: number, waiting: Latency | null,
 *   running: Latency | null}} MethodActivity
 */

const ACTIVITY_EVERY_MS = 2000;

/** A rare failure must not be rounded to zero. @param {number} rate @returns {string} */
function perSecond(rate) {
  return rate > 0 && rate < 0.1 ? "< 0.1" : amount(rate);
}

/** @param {Latency | null} latency @returns {string[]} */
function latencyCells(latency) {
  if (!latency) return ["–", "–"];
  return [shortTime(latency.mean_ms), latency.p99_ms === null ? "> 60 s" : `≤ ${shortTime(latency.p99_ms)}`];
}

/** @param {{methods: MethodActivity[], silent: string[]}} answer */
function showActivity({ methods, silent }) {
  methods.sort((one, other) =>
    other.failed_per_second - one.failed_per_second || (other.running?.mean_ms ?? -1) - (one.running?.mean_ms ?? -1));
  const rows = methods.map((method) => [
    method.module, method.name, method.kind, perSecond(method.per_second), perSecond(method.declined_per_second),
    make("span", method.failed_per_second ? "badge bad" : "", perSecond(method.failed_per_second)),
    ...latencyCells(method.running), ...latencyCells(method.waiting), method.total_failed.toLocaleString("en"),
  ]);

  const headings = ["Module", "Name", "Kind", "#Calls/s", "#Declined/s", "#Failed/s", "#Runs for", "#Runs, p99", "#Waits for", "#Waits, p99", "#Failed since the start"];
  show("#activity-methods", rows.length ? table(headings, rows) : "No method of an entity or an actor module has run yet.");
  show("#activity-silent", silent.length ? `The figures lack ${silent.join(", ")}, which did not answer, or run an earlier release.` : "");
}

/** @param {AbortSignal} signal */
async function showBusiestKeys(signal) {
  /** @type {{keys: {module: string, key: string, calls_per_second: number}[]}} */
  const { keys } = await get("/admin/backup/busiest", signal);
  const rows = await Promise.all(keys.map(async ({ module, key, calls_per_second: rate }) => {
    const open = await keyOpeners.find(module);
    return [module, open ? button(key, "quiet", () => open(key)) : key, perSecond(rate)];
  }));
  show("#activity-keys", rows.length ? table(["Module", "Key", "#Calls/s"], rows) : "No key of an entity or an actor module has been called.");
}

async function openActivity() {
  const signal = beginRequests();
  let maySeeKeys = true;
  while (!signal.aborted) {
    try {
      showActivity(await get("/admin/methods", signal));
      show("#activity-error");
      if (maySeeKeys) {
        await showBusiestKeys(signal).catch((error) => {
          // Keys need a further permission. Asking again would only fill the node's log.
          maySeeKeys = !(error instanceof Refusal && error.status === 403);
          if (!signal.aborted) show("#activity-keys", describe(error));
        });
      }
    } catch (error) {
      if (signal.aborted || (error instanceof Refusal && error.status < 503)) throw error;
      show("#activity-error", describe(error));
    }
    await pause(ACTIVITY_EVERY_MS);
  }
}

onOpen("activity", "#activity-error", openActivity);
