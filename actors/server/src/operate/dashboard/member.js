// The page of one member: its report, and charts of the samples that it keeps.

/**
 * @typedef {{uptime_ms: number, requests: number, errors: number, cpu_seconds: number, memory_bytes: number | null,
 *   store_bytes: number | null}} Sample
 */

const MEMBER_HASH = "#member=";
const HISTORY_EVERY_MS = 10_000;

/** @param {string} name @returns {HTMLElement} */
function linkTo(name) {
  return Object.assign(make("a", "", named(name)), { href: MEMBER_HASH + encodeURIComponent(name) });
}

/** @returns {string} */
function shownMember() {
  return new URLSearchParams(location.hash.slice(1)).get("member") ?? "";
}

/** @param {Overview} overview */
function showMember({ cluster, reports }) {
  const member = cluster.members.find(({ name }) => name === shownMember());
  if (!member) return show("#member-facts", make("p", "faint", "No member has this name."));

  const report = reports[member.name];
  /** @type {[string, string][]} */
  const facts = [
    ["State", stateOf(member, report).textContent ?? ""],
    ["Cluster address", member.address],
    ["Location", member.location ?? "–"],
    ["Partitions", String(member.partitions)],
    ["Modules", member.services.join(", ")],
  ];
  if (report) {
    facts.push(
      ["HTTP address", report.http_address],
      ["Version", report.program ? `${versionOf(report)}, with ringwork ${report.version}` : report.version],
      ["Up for", duration(report.uptime_ms)],
      ["Disk", diskStateOf(report)],
      ["Damaged files", report.disk_state.kept_for_inspection ? `${bytes(report.disk_state.kept_bytes)} in store.damaged` : "none"],
      ["Disk free", bytes(report.disk?.free_bytes)],
      ["Open files", `${report.open_files ?? "–"} of ${report.open_files_max}`],
      ["Clock offset", `${report.clock_offset_ms ?? "–"} ms`],
      ["Transfers", `${report.transfers.length} running, ${report.transfers_waiting} waiting`],
    );
  }
  show("#member-facts", definitions(facts));
}

/**
 * @param {Sample[]} samples At least two. @param {string} title @param {(value: number) => string} format
 * @param {(sample: Sample, before: Sample) => number} valueOf @returns {HTMLElement}
 */
function chart(samples, title, format, valueOf) {
  const values = samples.slice(1).map((sample, at) => valueOf(sample, samples[at]));
  const highest = Math.max(...values);
  const spanMs = samples[values.length].uptime_ms - samples[0].uptime_ms;

  const x = (/** @type {number} */ at) => (100 * (samples[at].uptime_ms - samples[0].uptime_ms)) / spanMs;
  const points = values.flatMap((value, at) => [at, at + 1].map((end) => `${x(end)},${98 - (96 * value) / (highest || 1)}`));
  const summary = `now ${format(values[values.length - 1])}, at most ${format(highest)} in ${duration(spanMs)}`;
  const frame = { class: "chart", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  return make("div", "", make("h3", "", `${title} `, make("small", "", summary)), draw("svg", frame, draw("polyline", { points: points.join(" ") })));
}

/** @param {AbortSignal} signal */
async function showHistory(signal) {
  /** @type {{samples: Sample[]}} */
  const { samples } = await get(`/admin/history?node=${encodeURIComponent(shownMember())}`, signal);
  if (samples.length < 2) return show("#history", make("p", "faint", "The node has just started."));

  /** @type {(total: "requests" | "errors" | "cpu_seconds") => (sample: Sample, before: Sample) => number} */
  const rate = (total) => (sample, before) => (1000 * (sample[total] - before[total])) / (sample.uptime_ms - before.uptime_ms);
  show(
    "#history",
    chart(samples, "Requests/s", amount, rate("requests")),
    chart(samples, "Errors/s", amount, rate("errors")),
    chart(samples, "CPU", (share) => `${amount(100 * share)} %`, rate("cpu_seconds")),
    chart(samples, "Memory", bytes, (sample) => sample.memory_bytes ?? 0),
    chart(samples, "Store", bytes, (sample) => sample.store_bytes ?? 0),
  );
}

onOpen("member", "#history-error", async () => {
  const signal = beginRequests();
  show("#member-name", named(shownMember()));
  find("#member-name").focus();
  overviews.slice(-1).forEach(showMember);
  show("#history");

  while (!signal.aborted) {
    await attempt("#history-error", () => showHistory(signal));
    await pause(HISTORY_EVERY_MS);
  }
});
