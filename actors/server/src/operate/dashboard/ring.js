// Draws the ring: an arc for each partition in the colour of its holder, an outer one where it moves to another node,
// and the replicas of a key.

/**
 * @typedef {{partition: number, holder: string, target: string}} Partition
 * @typedef {{partition: number, node: string, role: string, stands_in_for: string | null}} Replica
 */

const RING_RADIUS = 88;
/** With more partitions, the gaps would hide the arcs. */
const GAPS_PARTITIONS_MAX = 256;

/** @type {Partition[]} */
let partitions = [];
/** Counts the requests for replicas, so that a late answer is dropped. */
let probes = 0;

/** @param {number} position In partitions, clockwise from the top. @param {number} radius @returns {number[]} */
function pointAt(position, radius) {
  const angle = (2 * Math.PI * position) / partitions.length;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((value) => Number(value.toFixed(2)));
}

/** @param {Partition[]} some @param {number} radius @returns {string} */
function arcs(some, radius) {
  const gap = partitions.length > GAPS_PARTITIONS_MAX ? 0 : 0.05;
  const arc = (/** @type {Partition} */ { partition }) =>
    `M${pointAt(partition + gap, radius)}A${radius} ${radius} 0 0 1 ${pointAt(partition + 1 - gap, radius)}`;
  return some.map(arc).join("");
}

/** @param {Member[]} members */
function showRing(members) {
  const moving = partitions.filter(({ holder, target }) => holder !== target);
  const paths = members.flatMap(({ name, available }) => {
    const held = partitions.filter(({ holder }) => holder === name);
    const coming = moving.filter(({ target }) => target === name);
    const style = { stroke: colourOf(name), class: available };
    return [
      draw("path", { ...style, d: arcs(held, RING_RADIUS), "stroke-width": 26 }, draw("title", {}, `${name}: ${counted(held.length, "partition")}`)),
      draw("path", { ...style, d: arcs(coming, RING_RADIUS + 19), "stroke-width": 7 }, draw("title", {}, `${coming.length} move to ${name}`)),
    ];
  });

  const state = moving.length ? `${moving.length} moving (outer arcs)` : `on ${counted(members.filter((member) => member.partitions).length, "node")}`;
  show("#arcs", ...paths, draw("text", { y: -12, class: "count" }, String(partitions.length)), draw("text", { y: 9 }, "partitions"), draw("text", { y: 21 }, state));
  find("#ring").setAttribute("aria-label", `${partitions.length} partitions, ${state}`);
}

/** @param {Replica[]} replicas */
function showReplicas(replicas) {
  // Neighbours in a large ring are too close for a mark each, so the marks step inwards.
  const step = partitions.length > 64 ? 9 : 0;
  const marks = replicas.flatMap(({ partition }, at) => {
    const [x, y] = pointAt(partition + 0.5, RING_RADIUS + step - at * step);
    return [draw("circle", { cx: x, cy: y, r: 4.4 }), draw("text", { x, y }, String(at + 1))];
  });
  const line = (/** @type {Replica} */ { node, partition, stands_in_for: absent }) =>
    make("li", "", named(node), make("span", "faint", `, partition ${partition}${absent ? `, fallback for ${absent}` : ""}`));
  show("#marks", ...marks);
  show("#replicas", make("ol", "", ...replicas.map(line)));
}

/**
 * Modules whose keys have several parts add them to the query, and return false while one is missing.
 * @type {((query: URLSearchParams) => boolean)[]}
 */
const probeHooks = [];

async function probe() {
  const [service, key] = ["service", "key"].map((name) => field("probe", name).value);
  const query = new URLSearchParams({ service, key });
  const isComplete = probeHooks.map((hook) => hook(query)).every(Boolean);

  const number = ++probes;
  try {
    const replicas = key && isComplete ? (await get(`/admin/ring/preflist?${query}`)).places : [];
    if (number === probes) showReplicas(replicas);
  } catch (error) {
    if (number !== probes) return;
    show("#marks");
    show("#replicas", make("p", "error", describe(error)));
  }
}

find("#probe").addEventListener("input", probe);
onSubmit("probe", "#cluster-error", probe);
