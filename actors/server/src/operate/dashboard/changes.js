// Changes of the membership. They are staged, shown as a plan, and committed only as they were shown.

/**
 * @typedef {{digest: string, changes: Change[], moved: number, warnings: string[],
 *   shares: {node: string, status: string, before: number, after: number}[],
 *   disks: {node: string, now_bytes: number, peak_bytes: number, after_bytes: number, limit_bytes: number}[],
 *   moves: {from: string, to: string, partitions: number[]}[]}} Plan
 */

const READY_POLL_MS = 200;
const READY_POLLS_MAX = 50;

/**
 * The digest of the plan on the page.
 * @type {string | null}
 */
let shownPlan = null;
/** The staged changes that the page shows, as JSON. */
let shownChanges = "";

/** @param {Change[]} changes @returns {HTMLElement} */
function listOfChanges(changes) {
  const line = (/** @type {Change} */ { kind, node, location, with: other }) =>
    make("li", "", `${kind} ${node}${other ? ` with ${other}` : ""}${location ? ` at ${location}` : ""}`);
  return changes.length ? make("ul", "", ...changes.map(line)) : make("p", "faint", "Nothing is staged.");
}

/** @param {string | null} digest */
function allowCommit(digest) {
  shownPlan = digest;
  find("#commit").toggleAttribute("disabled", digest === null);
}

/** @param {Overview} overview */
function showChanges({ cluster: { members, staged, node } }) {
  const names = (/** @type {string} */ status) => members.filter((member) => member.status === status).map((member) => member.name);
  offer("leave", "node", names("valid"));
  offer("replace", "old", names("valid"));
  offer("replace", "new", names("joining"));
  find("#join").hidden = members.length > 1;
  show("#seed-address", members.find((member) => member.name === node)?.address ?? "");

  const down = members.filter((member) => member.available === "down").map((member) => member.name);
  offer("force-remove", "node", down);
  find("#force-remove").hidden = down.length === 0;

  find("#staged-notice").hidden = staged.length === 0;
  show("#staged-notice span", `${counted(staged.length, "change")} staged.`);
  if (JSON.stringify(staged) !== shownChanges) {
    shownChanges = JSON.stringify(staged);
    show("#plan", listOfChanges(staged));
    allowCommit(null);
  }
}

async function makePlan() {
  allowCommit(null);
  /** @type {Plan} */
  const plan = await post("/admin/cluster/plan");
  plan.shares.sort((one, other) => byName(one.node, other.node));
  const shares = plan.shares.map(({ node, status, before, after }) => [named(node), status, String(before), String(after)]);
  const moves = plan.moves.map(({ from, to, partitions }) => [named(from), named(to), String(partitions.length)]);
  const disks = plan.disks.map((disk) => [
    named(disk.node),
    ...[disk.now_bytes, disk.peak_bytes, disk.after_bytes, disk.limit_bytes].map((count) => bytes(count)),
  ]);

  await refresh();
  show(
    "#plan",
    listOfChanges(plan.changes),
    ...plan.warnings.map((warning) => make("p", "warn", warning)),
    table(["Node", "State", "#Partitions now", "#After"], shares),
    ...(disks.length ? [table(["Disk of", "#Used now", "#At the peak", "#After", "#Limit"], disks)] : []),
    make("h3", "", `${counted(plan.moved, "partition")} will move`),
    ...(moves.length ? [table(["From", "To", "#Partitions"], moves)] : []),
  );
  allowCommit(plan.digest);
}

async function commitPlan() {
  const shown = shownPlan;
  allowCommit(null);
  if ((await get("/admin/plan")).digest !== shown) throw new Refusal(409, "Somebody has made another plan. Plan again.");
  await post("/admin/cluster/commit");
  location.hash = "#cluster";
}

async function stageRemoval() {
  const node = field("force-remove", "node").value;

  // Only the claimant makes plans. Another member takes over once all know that it is marked down.
  if ((await get("/admin/members")).claimant === node) {
    await post("/admin/cluster/down", { node });
    for (let polls = 0; polls < READY_POLLS_MAX && !(await get("/admin/members")).ring_ready; polls++) await pause(READY_POLL_MS);
  }
  await post("/admin/cluster/force-remove", { node });
  await attempt("#plan-error", makePlan);
}

onSubmit("force-remove", "#stage-error", stageRemoval);
for (const [kind, ...names] of [["join", "seed"], ["leave", "node"], ["replace", "old", "new"]]) {
  onSubmit(kind, "#stage-error", async () => {
    await post(`/admin/cluster/${kind}`, Object.fromEntries(names.map((name) => [name, field(kind, name).value.trim()])));
    await attempt("#plan-error", makePlan);
  });
}
find("#show-plan").addEventListener("click", () => attempt("#plan-error", makePlan));
find("#commit").addEventListener("click", () => attempt("#plan-error", commitPlan));
find("#clear").addEventListener("click", () => attempt("#plan-error", () => post("/admin/cluster/clear").then(refresh)));
