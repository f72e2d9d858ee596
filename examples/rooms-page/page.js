// The page of a room. The node serves the client, and `entities typescript` writes its types for editors.

/** @import { App, Status, Stop, types } from "./entities/client.js" */
import { connect } from "./entities/client.js";
import { canRenew, getToken, logIn, logOut, ownName, resume, settings } from "./login.js";

/** @typedef {ReturnType<App["rooms"]>} Room */

/** @param {string} id @returns {HTMLInputElement} */
const byId = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));
const [scroller, list] = [byId("scroller"), byId("lines")];

/** The visitor's id, and what ends the subscriptions of the open room. @type {{ me: string | null, stops: Stop[] }} */
const page = { me: null, stops: [] };

/** Strings become text, never HTML. @param {string} tag @param {...(Node | string)} children @returns {HTMLElement} */
function element(tag, ...children) {
  const made = document.createElement(tag);
  made.append(...children);
  return made;
}

/** @param {Error} error @returns {void} */
function complain(error) {
  const isDenied = "code" in error && error.code === "not-permitted";
  byId("problem").textContent = isDenied ? "You are not a member of this room." : error.message;
}

/** @param {string} view @returns {void} */
function show(view) {
  page.stops.splice(0).forEach((stop) => stop());
  for (const id of ["login", "join", "room"]) byId(id).hidden = id !== view;
  [byId("leave").hidden, byId("log-out").hidden] = [view !== "room", view === "login"];
  byId("title").textContent = "Rooms";
  byId(view).querySelector("input")?.focus();
}

/** @param {string} form @param {() => Promise<unknown>} action @returns {void} */
function onSubmit(form, action) {
  byId(form).onsubmit = (event) => {
    event.preventDefault();
    byId("problem").textContent = "";
    action().catch(complain);
  };
}

/** @param {Element | null} item @returns {number} */
const numberOf = (item) => Number(item?.getAttribute("value") ?? -1);

/** A line can come as an event and in a page of the history. @param {types.NumberedLine[]} lines @returns {void} */
function addLines(lines) {
  const fromEnd = scroller.scrollHeight - scroller.scrollTop;
  const staysFromEnd = fromEnd < scroller.clientHeight + 40 || lines.some((line) => line.number < numberOf(list.firstElementChild));

  for (const { number, user, name, text, at_ms: atMs } of lines) {
    let before = list.lastElementChild;
    while (before && numberOf(before) > number) before = before.previousElementSibling;
    if (numberOf(before) === number) continue;

    const time = new Date(Number(atMs)).toLocaleTimeString([], { timeStyle: "short" });
    const item = element("li", element("bdi", name || user), element("small", time), element("p", text));
    item.setAttribute("value", String(number));
    item.classList.toggle("own", user === page.me);
    list.insertBefore(item, before ? before.nextSibling : list.firstChild);
  }

  byId("earlier").hidden = numberOf(list.firstElementChild) <= 0;
  if (staysFromEnd) scroller.scrollTop = scroller.scrollHeight - fromEnd;
}

/** @param {Room} room @param {[string | null, [string, boolean][]]} people @param {Map<string, string>} names @returns {void} */
function showPeople(room, [owner, members], names) {
  const items = members.map(([user, isHere]) => {
    const name = names.get(user) || user;
    const item = element("li", element("bdi", name), element("small", isHere ? "here" : "away"));
    item.classList.toggle("here", isHere);
    if (owner === page.me && user !== owner) {
      const onclick = () => room.remove({ user }).catch(complain);
      item.append(Object.assign(element("button", "Remove"), { className: "quiet", ariaLabel: `Remove ${name}`, onclick }));
    }
    return item;
  });
  byId("people").replaceChildren(...items);
}

/** A line stays on the page until the room has it. @param {Room} room @returns {Promise<void>} */
async function say(room) {
  const [text, note] = [byId("text").value, element("small", "sending…")];
  const item = byId("unsent").appendChild(element("li", note, element("p", text)));
  byId("text").value = "";
  scroller.scrollTop = scroller.scrollHeight;

  await room.say({ text }, { timeoutMs: 600_000 }).then(
    () => item.remove(),
    (error) => (note.textContent = error.mayHaveRun ? "perhaps not sent" : `not sent: ${error.message}`),
  );
}

/** @param {App} app @param {string} key @returns {Promise<void>} */
async function enter(app, key) {
  const room = app.rooms(key);
  await room.join();
  show("room");
  history.replaceState(null, "", `#${new URLSearchParams({ room: key })}`);
  byId("title").textContent = `# ${key}`;
  for (const id of ["lines", "unsent", "people"]) byId(id).replaceChildren();

  // A page that was asked for before the list began again would leave a gap.
  let starts = 0;
  /** @param {number | null} before @param {number} [asked] */
  const load = (before, asked = starts) => room.history({ before }).then((lines) => asked === starts && addLines(lines), complain);
  const onStart = () => {
    list.replaceChildren();
    load(null, ++starts);
  };
  /** @param {Error} error */
  const onError = (error) => {
    show("join");
    complain(error);
  };
  /** @type {[string | null, [string, boolean][]]} */
  let people = [null, []];
  let names = new Map();
  page.stops.push(
    room.events((event) => "said" in event && addLines([event.said]), { onStart, onError }),
    room.names.watch({}, (reply) => showPeople(room, people, (names = new Map(Object.entries(reply)))), onError),
    room.people.watch({}, (reply) => showPeople(room, (people = reply), names), onError),
    () => starts++,
  );

  onSubmit("say", () => say(room));
  byId("earlier").onclick = () => load(numberOf(list.firstElementChild));
  byId("leave").onclick = () => {
    show("join");
    history.replaceState(null, "", "#");
    room.leave().catch(complain);
  };
}

/** @returns {void} */
function start() {
  /** @param {Status} status */
  const onStatus = (status) => {
    byId("status").textContent = status.connected ? `connected as ${ownName() || status.visitor}` : "connecting…";
    byId("status").title = status.connected ? status.url : status.error.message;
    if (status.connected) page.me = status.visitor;
    else if (status.error.code === "closed") show("login");
    else if (status.error.code === "wrong-token" && !canRenew()) {
      app.$close();
      show("login");
    }
  };
  const app = connect(settings.urls.includes(location.origin) ? settings.urls : ".", getToken, { onStatus });

  show("join");
  onSubmit("join", () => enter(app, byId("key").value.trim()));
  const key = new URLSearchParams(location.hash.slice(1)).get("room");
  if (key) enter(app, key).catch(complain);
}

byId("development").hidden = byId("name").disabled = !settings.development;
byId("log-out").onclick = logOut;
onSubmit("login", () => logIn(byId("name").value.trim()));
addEventListener("hashchange", () => location.reload());

if (await resume().catch(complain)) start();
else show("login");
