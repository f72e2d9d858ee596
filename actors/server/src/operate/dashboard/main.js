// Chooses the view, logs in, and asks for the state of the cluster every second.

const VIEWS = [...find("nav").querySelectorAll("a")].map((link) => link.hash.slice(1));
const REFRESH_EVERY_MS = 1000;
const REFRESH_WITHIN_MS = 3000;

let needsLogin = false;
/** The user may not see the cluster, so asking again is of no use. */
let isForbidden = false;

function showView() {
  const wanted = VIEWS.find((view) => location.hash === `#${view}`) ?? (shownMember() ? "member" : VIEWS[0]);
  const shown = needsLogin ? "login" : wanted;
  for (const view of [...VIEWS, "member", "login"]) find(`#${view}-view`).hidden = view !== shown;
  for (const view of VIEWS) find(`nav [href="#${view}"]`).ariaCurrent = view === shown ? "page" : null;
  find("#logout").hidden = needsLogin || !authorization;

  beginRequests();
  if (shown === "login") field("login", "user").focus();
  viewOpeners.get(shown)?.();
}

function askForLogin() {
  authorization = null;
  if (needsLogin) return;
  needsLogin = true;
  showView();
}

async function logIn() {
  const [user, password] = [field("login", "user"), field("login", "password")];
  const utf8 = String.fromCharCode(...new TextEncoder().encode(`${user.value.trim()}:${password.value}`));
  authorization = user.value.trim() ? `Basic ${btoa(utf8)}` : `Bearer ${encodeURI(password.value.trim())}`;
  password.value = "";

  // Every user may ask this route.
  await request("/openapi.json", { method: "HEAD" }).catch((error) => {
    throw error instanceof Refusal && error.status === 401 ? new Refusal(401, "The user, password or token is wrong.") : error;
  });
  needsLogin = isForbidden = false;
  showView();
  await refresh();
}

/** @param {string} className @param {string} text */
function showHealth(className, text) {
  find("#health").className = `badge ${className}`;
  show("#health", text);
}

/** @param {Overview} overview */
async function showCluster(overview) {
  const { cluster } = overview;
  const before = overviews.at(-1)?.cluster;
  cluster.members.sort((one, other) => byName(one.name, other.name));
  if (!partitions.length || !cluster.settled || !before?.settled || before.epoch !== cluster.epoch) {
    partitions = (await get("/admin/ring/partitions", AbortSignal.timeout(REFRESH_WITHIN_MS))).partitions;
  }
  overviews.push(overview);
  overviews.splice(0, overviews.length - OVERVIEWS_KEPT);

  document.title = `${PROGRAM} ${cluster.node}`;
  show("#node", cluster.node);
  showHealth(...healthOf(overview));
  for (const showPart of [showProblems, showMembers, showMember, showAutomation, showMethods, showModules, showTransfers, showLinks, showChanges]) showPart(overview);
  showRing(cluster.members);
  offer("probe", "service", [...new Set(cluster.members.flatMap((member) => member.services))].sort());
  probe();
}

async function refresh() {
  let problem = "";
  try {
    await showCluster(await get("/admin/overview", AbortSignal.timeout(REFRESH_WITHIN_MS)));
  } catch (error) {
    isForbidden = error instanceof Refusal && error.status === 403;
    problem = describe(error);
    showHealth("bad", needsLogin || isForbidden ? "" : "no answer");
  }
  show("#cluster-error", problem);
  find("#cluster-view").classList.toggle("stale", problem !== "");
  find("#cluster-view .columns").hidden = overviews.length === 0;
}

async function keepRefreshing() {
  for (;;) {
    const next = pause(REFRESH_EVERY_MS);
    if (!needsLogin && !isForbidden && !document.hidden) await refresh();
    await next;
  }
}

function switchTheme() {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
  storage()?.setItem("theme", style.colorScheme);
}

/** @returns {Storage | null} Null if the browser forbids it. */
function storage() {
  try {
    return localStorage;
  } catch {
    return null;
  }
}

document.documentElement.style.colorScheme = storage()?.getItem("theme") ?? "";
onSubmit("login", "#login .error", logIn);
find("#logout").addEventListener("click", () => location.reload());
find("#theme").addEventListener("click", switchTheme);
addEventListener("hashchange", showView);
showView();
keepRefreshing();
