// Places an order, and watches how its workflow goes on.

/** @import { App, Status, types } from "./entities/client.js" */
import { connect } from "./entities/client.js";
import { canRenew, getToken, logIn, logOut, resume, settings } from "./login.js";

/** @type {Record<types.Stage, string>} */
const STAGES = {
  new: "There is no such order.",
  placed: "We are checking the stock…",
  reserved: "Your tea is reserved. Please pay.",
  paying: "We are taking your payment…",
  shipped: "Your tea is on its way.",
  sold_out: "Sorry, we do not have that much.",
  expired: "The reservation has expired.",
  cancelled: "The order is cancelled.",
  refunded: "The order has failed. Any payment is refunded.",
};

/** @param {string} id @returns {HTMLInputElement} */
const byId = (id) => /** @type {HTMLInputElement} */ (document.getElementById(id));

/** @param {Error} error @returns {void} */
function complain(error) {
  byId("problem").textContent = "code" in error && error.code === "not-permitted" ? "You have no such order." : error.message;
}

/** @param {string} form @param {() => Promise<unknown>} action @returns {void} */
function showForm(form, action) {
  byId(form).hidden = false;
  byId(form).onsubmit = (event) => {
    event.preventDefault();
    action().catch(complain);
  };
}

/** @param {App} app @param {string} user @returns {void} */
function showOffer(app, user) {
  // With one key for the form, a second click places no second order.
  const key = crypto.getRandomValues(new BigUint64Array(2)).join("-");
  app.stock("tea").free.watch({}, (free) => (byId("stock").textContent = `${free} in stock`), complain);
  showForm("offer", async () => {
    await app.orders(key).place({ user, item: "tea", count: byId("count").valueAsNumber });
    location.hash = key;
  });
}

/** @param {ReturnType<App["orders"]>} order @returns {void} */
function showOrder(order) {
  /** @param {types.Order} state */
  const onChange = ({ stage }) => {
    byId("stage").textContent = STAGES[stage];
    byId("pay").hidden = byId("cancel").hidden = stage !== "reserved";
  };
  order.show.watch({}, onChange, complain);

  byId("order").hidden = false;
  byId("pay").onclick = () => order.pay().catch(complain);
  byId("cancel").onclick = () => order.cancel().catch(complain);
}

/** @returns {void} */
function start() {
  /** @param {Status} status */
  const onStatus = (status) => {
    byId("status").textContent = status.connected ? `connected as ${status.visitor}` : "connecting…";
    if (status.connected && !location.hash && byId("offer").hidden) showOffer(app, status.visitor ?? "");
    if (!status.connected && status.error.code === "wrong-token" && !canRenew()) logOut();
  };
  const app = connect(settings.urls.includes(location.origin) ? settings.urls : ".", getToken, { onStatus });

  byId("log-out").hidden = false;
  if (location.hash) showOrder(app.orders(location.hash.slice(1)));
}

byId("development").hidden = byId("name").disabled = !settings.development;
byId("log-out").onclick = logOut;
addEventListener("hashchange", () => location.reload());

if (await resume().catch(complain)) start();
else showForm("login", () => logIn(byId("name").value.trim()));
