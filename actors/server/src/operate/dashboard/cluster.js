// The tables of members, requests, transfers and links. Rates are the differences between the reports of each node.

/**
 * @typedef {{name: string, address: string, status: string, available: string, partitions: number,
 *   pending_partitions: number, location: string | null, services: string[]}} Member
 * @typedef {{kind: string, node: string, location: string | null, with: string | null}} Change
 * @typedef {{requests: number, errors: number, within: number[]}} Traffic
 * @typedef {{kind: string, partition: number, peer: string, share: number, items_done: number,
 *   bytes_per_second: number, eta_s: number | null}} Transfer
 * @typedef {{module: string, key: string, jobs: number, oldest_age_ms: number}} Backlog
 * @typedef {{is_paused: boolean, waits_because: string | null, actions: [number, string][]}} Automation
 * @typedef {{version: string, http_address: string, open_files: number | null, open_files_max: number,
 *   clock_offset_ms: number | null, uptime_ms: number, cpu_seconds: number, memory_bytes: number | null,
 *   disk: {store_bytes: number, free_bytes: number, full: boolean} | null, modules: Record<string, Traffic>,
 *   disk_state: {state: string, kept_for_inspection: number, kept_bytes: number}, entities: [boolean, string][] | null,
 *   visitors?: [boolean, string][] | null, program?: {name: string, version: string | null} | null, automation?: Automation | null,
 *   backlogs: Backlog[], transfers: Transfer[], transfers_waiting: number, transfers_paused: boolean}} NodeReport
 * @typedef {{state: string, lag_ms: number, keys_waiting: number, bytes_sent: number,
 *   last_error: {at_ms: number, node: string, message: string} | null}} LinkedModule
 * @typedef {{links: Record<string, {modules: Record<string, LinkedModule>}>, sources: Record<string, string[]>,
 *   jobs: Record<string, {run_here: boolean}>}} Replication
 * @typedef {{cluster: {node: string, settled: boolean, epoch: number, members: Member[], staged: Change[]},
 *   now_ms: number, last_backup: {finished_ms: number} | null, replication: Replication | null,
 *   replication_findings: [boolean, string][], quarantined: string[], blocking: string[],
 *   problems: {text: string}[], latency_bounds_seconds: number[], reports: Record<string, NodeReport>}} Overview
 */

const OVERVIEWS_KEPT = 61;
const RATE_OVER = 10;
const BACKLOG_AGE_MS_MIN = 3000;
const ACTIONS_SHOWN = 8;
/** The worst comes first. */
const BAD_DISK_STATES = ["hung", "damaged", "full"];

/**
 * One for each of the last seconds, the newest last.
 * @type {Overview[]}
 */
const overviews = [];

/**
 * Members keep their colours while the page is open.
 * @type {string[]}
 */
const coloured = [];

/** @param {string} name @returns {string} */
function colourOf(name) {
  if (!coloured.includes(name)) coloured.push(name);
  const at = coloured.indexOf(name);
  return `oklch(${[0.62, 0.76, 0.68][at % 3]} 0.14 ${(255 + at * 137.5) % 360})`;
}

/** @param {string} name @returns {HTMLElement} */
function named(name) {
  const swatch = make("span", "swatch");
  swatch.style.background = colourOf(name);
  return make("span", "", swatch, name);
}

/**
 * The first and the last report of a node's present run in some overviews, and the seconds between them.
 * @param {Overview[]} span @param {string} name @returns {[NodeReport, NodeReport, number] | null}
 */
function between(span, name) {
  const reports = span.map((overview) => overview.reports[name]).filter((report) => report?.uptime_ms);
  const restart = reports.findLastIndex((report, at) => at > 0 && report.uptime_ms < reports[at - 1].uptime_ms);
  const [first, last] = [reports[Math.max(restart, 0)], reports.at(-1)];
  return last && last.uptime_ms > first.uptime_ms ? [first, last, (last.uptime_ms - first.uptime_ms) / 1000] : null;
}

/**
 * Requests a second, summed over some nodes.
 * @param {Overview[]} span @param {string[]} names @param {string} module @returns {Traffic}
 */
function rates(span, names, module) {
  /** @type {Traffic} */
  const sum = { requests: 0, errors: 0, within: [] };
  for (const [first, last, seconds] of names.map((name) => between(span, name)).filter((pair) => pair !== null)) {
    const [before, now] = [first, last].map((report) => report.modules[module] ?? { requests: 0, errors: 0, within: [] });
    sum.requests += (now.requests - before.requests) / seconds;
    sum.errors += (now.errors - before.errors) / seconds;
    now.within.forEach((count, at) => (sum.within[at] = (sum.within[at] ?? 0) + (count - (before.within[at] ?? 0)) / seconds));
  }
  return sum;
}

/**
 * Interpolates within a range, as Prometheus does.
 * @param {Traffic} traffic @param {number[]} bounds @param {number} share @returns {string}
 */
function quantile({ requests, within }, bounds, share) {
  if (requests === 0) return "–";
  const at = within.findIndex((count) => count >= share * requests);
  if (at < 0) return `over ${bounds.at(-1)} s`;

  const [low, below] = [bounds[at - 1] ?? 0, within[at - 1] ?? 0];
  const ms = 1000 * (low + ((bounds[at] - low) * (share * requests - below)) / (within[at] - below));
  return `${ms < 1 ? ms.toFixed(2) : amount(ms)} ms`;
}

/**
 * Earlier releases report only a full disk.
 * @param {NodeReport} report @returns {string}
 */
function diskStateOf(report) {
  return report.disk_state.state || (report.disk?.full ? "full" : "ok");
}

/**
 * The version of the user's program, or else that of ringwork.
 * @param {NodeReport} report @returns {string}
 */
function versionOf({ program, version }) {
  return program ? `${program.name} ${program.version ?? "(version not stated)"}` : version;
}

/** @param {Member} member @param {NodeReport | undefined} report @returns {HTMLElement} */
function stateOf(member, report) {
  const status = member.status === "valid" ? "" : `, ${member.status}`;
  if (member.available !== "up") return make("b", member.available === "down" ? "bad" : "warn", member.available + status);
  const disk = report ? diskStateOf(report) : "ok";
  if (disk !== "ok") return make("b", BAD_DISK_STATES.includes(disk) ? "bad" : "warn", `disk ${disk}${status}`);
  return make("span", status ? "warn" : "good", `up${status}`);
}

/** @param {Overview} overview */
function showMembers({ cluster, reports, now_ms: now, last_backup: backup }) {
  show("#last-backup", backup ? `last backup ${duration(now - backup.finished_ms)} ago` : "no backup is known");

  const row = (/** @type {Member} */ member) => {
    const report = reports[member.name];
    const span = report ? overviews.slice(-RATE_OVER - 1) : [];
    const pair = between(span, member.name);
    const modules = Object.keys(report?.modules ?? {}).filter((module) => module !== "admin");
    const requests = modules.reduce((sum, module) => sum + rates(span, [member.name], module).requests, 0);
    const target = member.pending_partitions === member.partitions ? "" : ` → ${member.pending_partitions}`;

    return [
      make("span", "", linkTo(member.name), make("span", "faint", member.location ? ` ${member.location}` : "")),
      stateOf(member, report),
      `${member.partitions}${target}`,
      pair ? amount(requests) : "–",
      pair ? `${amount((100 * (pair[1].cpu_seconds - pair[0].cpu_seconds)) / pair[2])} %` : "–",
      bytes(report?.memory_bytes),
      bytes(report?.disk?.store_bytes),
      bytes(report?.disk?.free_bytes),
      report ? versionOf(report) : "–",
    ];
  };
  const headings = ["Node", "State", "#Partitions", "#Requests/s", "#CPU", "#Memory", "#Store", "#Disk free", "Version"];
  show("#members", table(headings, cluster.members.map(row)));
}

/** @param {string[]} names @param {string} module @returns {Element} */
function sparkline(names, module) {
  const values = overviews.slice(1).map((_, at) => rates(overviews.slice(at, at + 2), names, module).requests);
  const highest = Math.max(1, ...values);
  const points = values.map((value, at) => `${120 - 2 * (values.length - 1 - at)},${21 - (20 * value) / highest}`);
  const label = `at most ${amount(highest)} requests a second`;
  return draw("svg", { class: "spark", viewBox: "0 0 120 22", role: "img", "aria-label": label }, draw("polyline", { points: points.join(" ") }));
}

/** @param {Overview} overview */
function showModules({ reports, latency_bounds_seconds: bounds }) {
  const names = Object.keys(reports);
  const modules = new Set(Object.values(reports).flatMap((report) => Object.keys(report.modules)));
  modules.delete("admin");

  const row = (/** @type {string} */ module) => {
    const traffic = rates(overviews.slice(-RATE_OVER - 1), names, module);
    const errors = make("span", traffic.errors > 0 ? "bad" : "", amount(traffic.errors));
    const latencies = [0.5, 0.99].map((share) => quantile(traffic, bounds, share));
    return [module, amount(traffic.requests), errors, ...latencies, sparkline(names, module)];
  };
  const headings = ["Module", "#Requests/s", "#Errors/s", "#Median", "#p99", "Last minute"];
  show("#modules", modules.size ? table(headings, [...modules].sort().map(row)) : make("p", "faint", "No module has had a request yet."));
}

/** @param {Overview} overview */
function showTransfers({ reports }) {
  const rows = Object.entries(reports).flatMap(([name, report]) =>
    report.transfers.map((transfer) => {
      const done = /** @type {HTMLProgressElement} */ (make("progress", ""));
      done.value = transfer.share;
      return [
        named(name), named(transfer.peer), transfer.kind, String(transfer.partition),
        make("span", "", done, ` ${Math.floor(100 * transfer.share)} %`),
        `${bytes(transfer.bytes_per_second)}/s`, transfer.eta_s === null ? "–" : `${transfer.eta_s} s`,
      ];
    }),
  );
  const waiting = Object.values(reports).reduce((sum, report) => sum + report.transfers_waiting, 0);
  const paused = Object.keys(reports).filter((name) => reports[name].transfers_paused);

  const summary = `${rows.length || "None"} running, ${waiting || "none"} waiting.${paused.length ? ` Paused on ${paused.join(", ")}.` : ""}`;
  const running = rows.length ? [table(["From", "To", "Kind", "#Partition", "Progress", "#Rate", "#Left"], rows)] : [];
  show("#transfers", ...running, make("p", "faint", summary));
}

/** @param {Overview} overview @returns {string[]} */
function backlogsOf({ reports }) {
  return Object.entries(reports).flatMap(([name, report]) =>
    report.backlogs.filter((backlog) => backlog.oldest_age_ms >= BACKLOG_AGE_MS_MIN).map(({ module, key, jobs, oldest_age_ms: age }) =>
      `Waiting at ${name}: ${counted(jobs, "job")}. The oldest is of ${module} ${JSON.stringify(key)}, and has been due for ${duration(age)}.`));
}

/** @param {Overview} overview */
function showAutomation({ reports, now_ms: now }) {
  const statuses = Object.values(reports).flatMap(({ automation }) => (automation ? [automation] : []));
  const reasons = new Set(statuses.flatMap((status) => status.waits_because ?? (status.is_paused ? "it is paused" : [])));
  const actions = statuses.flatMap((status) => status.actions).sort(([one], [other]) => other - one);

  find("#automation-card").hidden = !statuses.length;
  show(
    "#automation",
    ...(reasons.size ? [...reasons].map((reason) => make("p", "warn", `It waits: ${reason}.`)) : [make("p", "faint", "There is nothing to do.")]),
    ...actions.slice(0, ACTIONS_SHOWN).map(([at, action]) => make("p", "", `${duration(Math.max(now - at, 0))} ago it ${action}.`)),
  );
}

/** @param {Overview} overview */
function showProblems({ problems }) {
  find("#problems-card").hidden = !problems.length;
  show("#problems", ...problems.map(({ text }) => make("p", "bad", `${text}.`)));
}

/** @param {Overview} overview */
function showMethods(overview) {
  const lines = [
    ...overview.blocking.map((call) => make("p", "bad", `${call}.`)),
    ...Object.entries(overview.reports).flatMap(([name, { visitors }]) =>
      (visitors ?? []).map(([isProblem, found]) => make("p", isProblem ? "bad" : "warn", `Visitors: at ${name}, ${found}.`))),
    ...overview.quarantined.map((call) => make("p", "bad", `In quarantine: ${call}.`)),
    ...backlogsOf(overview).map((backlog) => make("p", "warn", backlog)),
  ];
  find("#methods-card").hidden = !lines.length;
  show("#methods", ...lines);
}

/** @param {LinkedModule} module @returns {boolean} */
function isBroken({ state }) {
  return state === "failing" || state === "expired";
}

/** @param {Overview} overview */
function showLinks({ replication, replication_findings: findings, now_ms: now }) {
  find("#links-card").hidden = !replication;
  if (!replication) return;

  const rows = [];
  const notes = [];
  for (const [name, link] of Object.entries(replication.links)) {
    for (const [module, its] of Object.entries(link.modules)) {
      const state = make("span", isBroken(its) ? "bad" : its.state === "running" ? "good" : "warn", its.state);
      const lag = its.lag_ms < 10_000 ? `${(its.lag_ms / 1000).toFixed(1)} s` : duration(its.lag_ms);
      rows.push([name, module, state, lag, String(its.keys_waiting), bytes(its.bytes_sent)]);
    }
    const [error] = Object.values(link.modules).flatMap((its) => its.last_error ?? []).sort((one, other) => other.at_ms - one.at_ms);
    if (error) notes.push(`Last error of ${name}, ${duration(Math.max(0, now - error.at_ms))} ago on ${error.node}: ${error.message}`);
  }

  const sources = Object.keys(replication.sources).length;
  const elsewhere = Object.keys(replication.jobs).filter((module) => !replication.jobs[module].run_here);
  if (!rows.length) notes.push("No link sends from here.");
  if (sources) notes.push(`Accepts items from ${counted(sources, "cluster")}.`);
  if (elsewhere.length) notes.push(`Timers, messages and effects of ${elsewhere.join(", ")} do not run here.`);

  const links = rows.length ? [table(["Link", "Module", "State", "#Lag", "#Keys waiting", "#Sent"], rows)] : [];
  const found = findings.map(([isProblem, text]) => make("p", isProblem ? "bad" : "warn", text));
  show("#links", ...links, ...found, ...notes.map((note) => make("p", "faint", note)));
}

/** @param {Overview} overview @returns {[string, string]} The class of the badge, and its text. */
function healthOf(overview) {
  const { cluster, reports, replication, replication_findings: findings, blocking, quarantined } = overview;
  const down = cluster.members.filter((member) => member.available === "down").length;
  const disks = (/** @type {string} */ state) => Object.values(reports).filter((report) => diskStateOf(report) === state).length;
  const [bad, troubled] = [BAD_DISK_STATES, ["healing", "slow"]].map((states) => states.find(disks));
  if (Object.values(reports).some((report) => report.entities?.some(([isProblem]) => isProblem))) return ["bad", "entities unavailable"];
  if (down) return ["bad", `${counted(down, "node")} down`];
  if (bad) return ["bad", `${counted(disks(bad), "disk")} ${bad}`];
  if (blocking.length) return ["bad", "a method hangs"];
  if (overview.problems.length) return ["bad", counted(overview.problems.length, "problem")];
  if (quarantined.length) return ["bad", `${counted(quarantined.length, "call")} in quarantine`];
  if (Object.values(reports).some((report) => report.visitors?.some(([isProblem]) => isProblem))) return ["bad", "visitors are refused"];
  const linked = Object.values(replication?.links ?? {}).flatMap((link) => Object.values(link.modules));
  if (linked.some(isBroken)) return ["bad", "a link fails"];
  if (linked.some(({ state }) => state === "paused")) return [findings.some(([isProblem]) => isProblem) ? "bad" : "warn", "a link is paused"];
  if (findings.some(([isProblem]) => isProblem)) return ["bad", "a link is behind"];
  if (troubled) return ["warn", `${counted(disks(troubled), "disk")} ${troubled}`];
  if (Object.values(reports).some((report) => report.entities?.some(([, found]) => found.includes("--stuck")))) return ["warn", "runs are stuck"];
  if (backlogsOf(overview).length) return ["warn", "jobs wait"];
  if (findings.some(([, text]) => text.includes("the definition"))) return ["warn", "definitions differ"];
  if (findings.length) return ["warn", "a link needs attention"];
  if (cluster.staged.length) return ["warn", "changes staged"];
  if (new Set(Object.values(reports).map(versionOf)).size > 1) return ["warn", "versions differ"];
  return cluster.settled ? ["good", "settled"] : ["warn", "settling"];
}
