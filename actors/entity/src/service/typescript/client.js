/** @import { App, CallOptions, EventOptions, GetToken, Options, Stop } from "./client.d.ts" */

/**
 * @typedef {{ code: string, detail: string, status?: number, error?: unknown, other_release?: boolean }} Problem
 * @typedef {{ id?: number | null, reply?: any, problem?: Problem, retry?: boolean, declined?: Problem, start?: number,
 *   behind?: number, event?: unknown, event_id?: number }} Answer
 * @typedef {ReturnType<typeof setTimeout> | undefined} Timer
 * @typedef {{ text: string, number: number, writes: boolean, isSent: boolean, mayHaveRun: boolean, refusal?: Problem,
 *   end: (answer: Answer) => void, leftMs: () => number }} Call
 * @typedef {{ calls: Set<Call>, open: number, isPaused: boolean, failures: number, otherReleaseAt?: number }} Queue The calls of one key.
 * @typedef {{ entity: string, key: string }} Target
 * @typedef {{ text: () => string, take: (answer: Answer) => void, name: string, number: number, isWatch: boolean, id: number,
 *   failures: number, waiters?: Set<() => void> }} Subscription A watch has `waiters` while it is interrupted.
 */

import { CallError, parse, randomText, stringify } from "./messages.js";

/** @type {Record<string, Record<string, string>>} */
const ENTITIES = {};
/** A digest of the methods and types of the release that has generated this file. */
const INTERFACE = "";

const TIMEOUT_MS = 30_000;
/** That default is extended up to this time while a large message is under way, or a node has another release. */
const EXTENDED_TIMEOUT_MS = 300_000;
/** The node's deadline is so much earlier than the call's, so that its refusal still arrives. A shorter one is not sent. */
const [ANSWER_WITHIN_MS, NODE_TIMEOUT_MS_MIN] = [250, 1000];
const HOUR_MS = 3_600_000;
/** The limit of a socket, and the share of one key. */
const [OPEN_CALLS_MAX, OPEN_CALLS_OF_KEY_MAX] = [64, 16];
const CALLS_MAX = 10_000;
const CONNECT_WITHIN_MS = 8000;
/** After so much silence the node is pinged: while a call waits, and otherwise. It sends something every 30 seconds. */
const [BUSY_SILENCE_MS, IDLE_SILENCE_MS] = [2000, 35_000];
const PING_WITHIN_MS = 5000;
/** A node that only refuses for so long may be cut off from the others. */
const REFUSALS_FOR_MS = 4000;
/** The deadlines for a connection and for a ping double when one is missed, to at most this factor. */
const PATIENCE_MAX = 4;
/** The node's ping can wait behind a long download. So the client shows that it is alive after so much of one. */
const [CONFIRM_AFTER_CHARACTERS, CONFIRM_AFTER_MS] = [4096, 10_000];
/** After so much, calls wait until the node has got it. So the renewal of a token does not queue behind all of them. */
const UPLOAD_CHARACTERS_MAX = 128 * 1024;
/** If `getToken` has not returned by then, it is called again. The time doubles, because it may wait for the visitor. */
const TOKEN_WITHIN_MS = 20_000;
/** A subscription that only another release has is retried for about an hour. */
const OTHER_RELEASE_RETRIES_MAX = 900;
/** How long the reply of a write waits for an interrupted watch of its key. */
const WATCH_RESUMES_WITHIN_MS = 8000;
/** How nodes of ringwork 0.2 refuse what only a later release of the program has. */
const UNKNOWN_TO_NODE = /^(there is no (such route for visitors|argument)|unknown (variant|field))/;
const PAGE_EVENTS = ["pagehide", "freeze", "pageshow", "online"];

/** It is random, so that the clients of a dead node do not come at once. @param {number} failures @returns {number} */
const pauseMs = (failures) => Math.min(100 * 2 ** failures, 4000) * (0.5 + Math.random());

/** @param {Target} target @returns {string} */
const nameOf = ({ entity, key }) => `${entity}/${key}`;

/** A callback that throws must not disturb the others. @param {() => void} callback @returns {void} */
function guarded(callback) {
  try {
    callback();
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
}

/** One socket, from its login to its end. */
class Connection {
  /** @type {Map<number, (answer: Answer) => void>} */
  receivers = new Map();
  /** The subscriptions that wait for their first answer. @type {Set<Subscription>} */
  unanswered = new Set();
  /** @type {Set<Timer>} */
  timers = new Set();
  /** @type {WebSocket | undefined} */
  socket;
  /** @type {number | undefined} */
  refusesSince;
  heardAt = performance.now();
  confirmedAt = performance.now();
  unconfirmedCharacters = 0;
  heartbeatAt = -Infinity;
  /** Of the calls that may not have reached the node yet. */
  uploadCharacters = 0;
  /** The beginning of a message that arrives in parts. */
  parts = "";
  lastId = 0;
  openCalls = 0;
  /** The answer to a login has to show that the visitor is still the same. Nothing new is sent meanwhile. */
  isRenewing = false;
  bytesMax = Infinity;
  /** The longest deadline that the node takes for a call; 0 if it takes none, as up to ringwork 0.3. */
  timeoutMsMax = 0;
  /** False for a node of ringwork 0.2. */
  isGreeted = true;
  hasEnded = false;

  /** @param {Client} client @param {(problem: Problem) => void} onEnd */
  constructor(client, onEnd) {
    this.client = client;
    this.onEnd = onEnd;
  }

  /** @param {WebSocket} socket @returns {Promise<unknown>} */
  open(socket) {
    this.socket = socket;
    socket.onerror = socket.onclose = () => {
      if (this.lastId || this.hasEnded) return this.end({ code: "disconnected", detail: "the connection is lost" });

      // A secured node asks for an optional certificate. Chromium opens no socket until a request has answered that.
      if (globalThis.location && socket.url.startsWith("wss:")) {
        const [url, signal] = [new URL("login", socket.url.replace("wss:", "https:")), AbortSignal.timeout(CONNECT_WITHIN_MS)];
        fetch(url, { mode: "no-cors", credentials: "include", signal }).catch(() => {});
      }

      // A browser does not say why.
      const causes = "the node is down, a proxy drops the header Upgrade, or the page is not in http.allowed_origins";
      this.end({ code: "disconnected", detail: `no connection to ${socket.url}: ${causes}` });
    };
    socket.onmessage = ({ data }) => this.receivePart(data);
    return new Promise((opened) => (socket.onopen = opened));
  }

  /** Timers end with the connection. @param {number} ms @param {() => void} action @returns {void} */
  after(ms, action) {
    if (this.hasEnded) return;
    const timer = setTimeout(() => this.timers.delete(timer) && action(), ms);
    this.timers.add(timer);
  }

  /** @param {string} text A message without its id. @param {(answer: Answer) => void} receiver @returns {number} */
  send(text, receiver) {
    const id = ++this.lastId;
    const message = `{"id":${id},${text.slice(1)}`;
    this.receivers.set(id, receiver);

    // The node would close the socket, and the message would be repeated.
    if (message.length * 3 > this.bytesMax && new TextEncoder().encode(message).length > this.bytesMax) {
      this.after(0, () => this.receive({ id, problem: { code: "too-large", detail: `a message has up to ${this.bytesMax} bytes` } }));
    } else if (!this.hasEnded) {
      this.socket?.send(message);
    }
    return id;
  }

  /** For a message with one answer. @param {string} text @param {(answer: Answer) => void} receiver @returns {void} */
  ask(text, receiver) {
    const id = this.send(text, (answer) => this.receivers.delete(id) && receiver(answer));
  }

  /** @param {string} text @returns {void} */
  receivePart(text) {
    this.heardAt = performance.now();
    this.unconfirmedCharacters += text.length;
    if (this.unconfirmedCharacters > CONFIRM_AFTER_CHARACTERS && this.heardAt - this.confirmedAt > CONFIRM_AFTER_MS) this.ping();

    // Between its regular heartbeats, the node sends further ones while it receives much.
    if (text.startsWith("+") || (text === "{}" && this.heardAt - this.heartbeatAt < PING_WITHIN_MS)) this.client.transferredAt = this.heardAt;
    if (text === "{}") this.heartbeatAt = this.heardAt;

    if (text.startsWith("+")) return void (this.parts += text.slice(1));
    const whole = text.startsWith("=") ? this.parts + text.slice(1) : text;
    this.parts = "";
    this.receive(parse(whole));
  }

  /** @returns {void} */
  ping() {
    this.confirmedAt = performance.now();
    this.unconfirmedCharacters = 0;
    this.ask('{"type":"ping"}', () => {});
  }

  /** @param {Answer} answer @returns {void} */
  receive(answer) {
    if (!this.isGreeted && answer.problem && answer.problem.code !== "declined" && UNKNOWN_TO_NODE.test(answer.problem.detail)) {
      answer.retry = answer.problem.other_release = true;
    }

    if (typeof answer.id === "number") this.receivers.get(answer.id)?.(answer);
    else if (answer.problem) this.end(answer.problem);
  }

  /** Counts the answer to a call or a subscription. @param {Answer} answer @returns {void} */
  judge({ retry, problem }) {
    if (!retry || !problem || problem.status === 429) return void (this.refusesSince = undefined);
    this.refusesSince ??= this.heardAt;
    
    // Another node may run the page's release. But none may, and a new connection has to load all watches again.
    const withinMs = problem.other_release ? REFUSALS_FOR_MS * 2 ** this.client.releaseMisses : REFUSALS_FOR_MS;
    if (this.heardAt - this.refusesSince <= withinMs) return;
    if (problem.other_release) this.client.releaseMisses++;
    this.end(problem);
  }

  /** A frozen node or a lost network closes nothing. @returns {void} */
  checkSilence() {
    const { heardAt } = this;
    const isBusy = this.openCalls || this.isRenewing || this.client.calls || this.unanswered.size;
    const isSilent = performance.now() - heardAt > (isBusy ? BUSY_SILENCE_MS : IDLE_SILENCE_MS);
    if (!isSilent) return this.after(1000, () => this.checkSilence());

    this.ping();
    const silent = { code: "disconnected", detail: "the node does not answer" };
    this.after(PING_WITHIN_MS * this.client.patience, () => (this.heardAt === heardAt ? this.giveUp(silent) : this.checkSilence()));
  }

  /** Ends it after a deadline, which may have been too short for this network. @param {Problem} problem @returns {void} */
  giveUp(problem) {
    this.client.patience = Math.min(2 * this.client.patience, PATIENCE_MAX);
    this.end(problem);
  }

  /** @param {Problem} problem @returns {void} */
  end(problem) {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.timers.forEach((timer) => clearTimeout(timer));
    this.receivers.clear();
    this.socket?.close();
    this.onEnd(problem);
  }
}

/** Keeps calls and subscriptions going across connections. */
class Client {
  /** @type {Map<string, Queue>} */
  queues = new Map();
  /** @type {Set<Subscription>} */
  subscriptions = new Set();
  /** Those that wait for earlier writes of their key. @type {Set<Subscription>} */
  unsent = new Set();
  /** Those to events that have no answer yet. Later calls of their key wait, or their events would be missed. @type {Set<Subscription>} */
  starting = new Set();
  /** The newest connection. @type {Connection | undefined} */
  newest;
  /** The same, while it is logged in. @type {Connection | undefined} */
  ready;
  /** Why the last connection has ended. @type {Problem | undefined} */
  problem;
  /** @type {Problem | undefined} */
  closed;
  /** @type {string | null | undefined} */
  visitor;
  /** @type {Timer} */
  timer;
  calls = 0;
  failures = 0;
  patience = 1;
  /** When a large message has last made progress, in either direction. */
  transferredAt = -Infinity;
  /** How often it has left a node because of another release. */
  releaseMisses = 0;
  /** Orders calls and subscriptions. */
  lastNumber = 0;
  /** No answer will be read any more, so calls do not wait for any. */
  isLeaving = false;

  /** @param {string[]} urls @param {GetToken | undefined} getToken @param {Options} options */
  constructor(urls, getToken, options) {
    this.Socket = /** @type {typeof WebSocket} */ (options.WebSocket ?? globalThis.WebSocket);
    if (!this.Socket) throw new TypeError("this runtime has no WebSocket: pass one in the options");
    if (!urls.length) throw new TypeError("name at least one node");

    this.urls = urls.map((given) => {
      const url = new URL(given, globalThis.location?.href);
      if (!/^(http|ws)s?:$/.test(url.protocol)) throw new TypeError(`${given} does not begin with https:// or http://`);
      return `${url.origin.replace(/^http/, "ws")}${url.pathname.replace(/\/$/, "")}/entities/socket`;
    });
    this.turn = Math.floor(Math.random() * urls.length);
    this.getToken = getToken;
    this.onStatus = options.onStatus;
    for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, this, true);
  }

  /** @param {Event} event @returns {void} */
  handleEvent({ type }) {
    if (type === "pagehide") {
      // The socket stays open, because the page's own listeners may run after this one, and save something.
      this.isLeaving = true;
      this.sendCalls();
    } else if (type === "freeze" && this.isLeaving) {
      // A browser keeps a page for its back button, with its socket open. The visitor would stay present.
      this.newest?.end({ code: "disconnected", detail: "the page was left" });
      clearTimeout(this.timer);
    } else if ((type === "pageshow" && this.isLeaving) || (type === "online" && !this.ready && this.newest?.socket)) {
      this.isLeaving = false;
      this.reconnect();
    }
  }

  /** @param {boolean} [renew] @returns {void} */
  reconnect(renew) {
    this.newest?.end({ code: "disconnected", detail: "the client connects again" });
    clearTimeout(this.timer);
    if (!this.closed) this.connect(renew);
  }

  /** @param {Connection} connection @param {boolean} renew @returns {Promise<string>} The message of a login. */
  login(connection, renew) {
    return new Promise((resolve, reject) => {
      let isSettled = false;
      const message = async () => JSON.stringify({ type: "login", token: (await this.getToken?.({ renew })) ?? undefined });

      /** A request to the provider can hang when the network changes. The first answer counts. @param {number} withinMs */
      const ask = (withinMs) => {
        message().then(resolve, reject).then(() => (isSettled = true));
        connection.after(withinMs, () => isSettled || ask(Math.min(2 * withinMs, HOUR_MS)));
      };
      ask(TOKEN_WITHIN_MS);
    });
  }

  /** @param {boolean} [renew] @returns {Promise<void>} */
  async connect(renew = this.problem?.code === "wrong-token") {
    const url = String(this.urls[this.turn++ % this.urls.length]);
    const connection = (this.newest = new Connection(this, (problem) => this.disconnected(problem)));
    try {
      const login = await this.login(connection, renew);
      if (connection.hasEnded) return;

      const late = { code: "disconnected", detail: `${url} does not answer` };
      connection.after(CONNECT_WITHIN_MS * Math.min(this.patience, 2), () => this.ready || connection.giveUp(late));
      await connection.open(new this.Socket(url));
      connection.ask(login, (answer) => this.loggedIn(connection, url, answer));
    } catch (error) {
      connection.end({ code: "not-connected", detail: String(error) });
    }
  }

  /** @param {Connection} connection @param {string} url @param {Answer} answer @returns {void} */
  loggedIn(connection, url, { reply }) {
    // Open calls must not be repeated under another name.
    if (this.visitor !== undefined && this.visitor !== reply.visitor) {
      const change = reply.visitor === null ? "the visitor has logged out" : "the token is now that of another visitor";
      const problem = { code: "closed", detail: `${change}; connect again` };
      const ended = [...this.subscriptions];
      this.close(problem);
      return ended.forEach((subscription) => guarded(() => subscription.take({ problem })));
    }
    [this.ready, this.visitor, this.problem] = [connection, reply.visitor, undefined];
    connection.bytesMax = reply.message_bytes_max;
    connection.timeoutMsMax = reply.timeout_ms_max ?? 0;
    connection.isGreeted = "interface" in reply;
    if (connection.isGreeted) connection.socket?.send(JSON.stringify({ type: "hello", id: 0, interface: INTERFACE }));
    connection.after(1000, () => (this.failures = 0));
    connection.checkSilence();
    this.renewLater(connection, reply.expires_in_ms);

    this.unsent = new Set(this.subscriptions);
    this.sendCalls();
    guarded(() => this.onStatus?.({ connected: true, visitor: reply.visitor, url, isOtherRelease: reply.interface !== INTERFACE }));
  }

  /** @param {Connection} connection @param {number | null} leftMs @returns {void} */
  renewLater(connection, leftMs) {
    if (leftMs === null) return;
    const waitMs = Math.min(Math.max(Number(leftMs) * 0.75, 1000), 24 * HOUR_MS);
    const again = () => this.renewLater(connection, Number(leftMs) - waitMs);

    connection.after(waitMs, () => this.login(connection, true).then((login) => this.renew(connection, login), again));
  }

  /**
   * A refused token may be another visitor's. The next connection finds that out, and until then no call is sent.
   * @param {Connection} connection @param {string} login @returns {void}
   */
  renew(connection, login) {
    connection.isRenewing = true;
    connection.ask(login, ({ reply, problem, retry }) => {
      // This ends when the old token expires, at the latest.
      if (retry) return connection.after(1000, () => this.renew(connection, login));
      if (problem) return connection.end(problem);
      connection.isRenewing = false;
      this.renewLater(connection, reply.expires_in_ms);
      this.sendCalls();
    });
  }

  /** @param {Problem} problem @returns {void} */
  disconnected(problem) {
    [this.ready, this.problem] = [undefined, problem];
    for (const queue of this.queues.values()) {
      [queue.open, queue.isPaused] = [0, false];
      for (const call of queue.calls) [call.mayHaveRun, call.isSent] = [call.mayHaveRun || call.isSent, false];
    }

    if (!this.closed) this.timer = setTimeout(() => this.connect(), pauseMs(this.failures++ / this.urls.length));
    guarded(() => this.onStatus?.({ connected: false, error: new CallError(problem) }));
  }

  /** @param {Problem} problem @returns {void} */
  close(problem) {
    this.closed = problem;
    for (const type of PAGE_EVENTS) globalThis.removeEventListener?.(type, this, true);
    clearTimeout(this.timer);
    for (const subscription of this.subscriptions) this.forget(subscription);

    // The node runs what it has received before the close.
    this.isLeaving = true;
    this.sendCalls();
    this.newest?.end(problem);
    this.queues.forEach((queue) => queue.calls.forEach((call) => call.end({ problem })));
  }

  /**
   * @param {Target} message @param {boolean} writes @param {CallOptions} [options]
   * @returns {Promise<unknown>}
   */
  call(message, writes, { timeoutMs: chosenMs, idempotencyKey = writes ? randomText() : undefined, traceparent } = {}) {
    return new Promise((resolve, reject) => {
      let timeoutMs = chosenMs ?? TIMEOUT_MS;
      if (this.closed) throw new CallError(this.closed);
      if (this.calls >= CALLS_MAX) throw new CallError({ code: "overloaded", detail: `${CALLS_MAX} calls wait already` });
      if (!(timeoutMs > 0 && timeoutMs <= HOUR_MS)) throw new RangeError(`timeoutMs is 1 to ${HOUR_MS}`);

      const text = stringify({ type: "call", ...message, idempotency_key: idempotencyKey, traceparent });
      const name = nameOf(message);
      const queue = this.queues.get(name) ?? { calls: new Set(), open: 0, isPaused: false, failures: 0 };
      const expire = () => {
        if (chosenMs === undefined && timeoutMs < EXTENDED_TIMEOUT_MS && this.isOnlyDelayed(queue)) {
          timeoutMs += TIMEOUT_MS;
          return void (timer = setTimeout(expire, TIMEOUT_MS));
        }

        const cause = this.problem ?? call.refusal;
        const wasCut = !writes && chosenMs === undefined && call.refusal;
        const advice = wasCut ? "; without timeoutMs, the first attempt of a read ends at the node's http.request_timeout" : "";
        call.end({ problem: { code: "timeout", detail: `no reply within ${timeoutMs} ms${cause ? `: ${cause.detail}` : ""}${advice}` } });
        this.sendCalls();
      };
      let timer = setTimeout(expire, timeoutMs);

      // With the node's own deadline, a node that is cut off is left sooner. A repeated write gets its first reply,
      // but a read begins anew, so a slow one needs all the time.
      const begunAt = performance.now();
      const leftMs = () => (writes || (chosenMs === undefined && !call.refusal) ? 0 : begunAt + timeoutMs - performance.now() - ANSWER_WITHIN_MS);

      /** @param {Answer} answer */
      const end = ({ reply, problem }) => {
        if (!queue.calls.delete(call)) return;
        this.calls--;
        clearTimeout(timer);
        if (!queue.calls.size && !queue.open) this.queues.delete(name);

        if (!problem) return writes ? this.afterWatches(name, () => resolve(reply)) : resolve(reply);
        reject(new CallError(problem, writes && problem.code !== "declined" && (call.mayHaveRun || call.isSent), idempotencyKey));
      };
      /** @type {Call} */
      const call = { text, number: ++this.lastNumber, writes, isSent: false, mayHaveRun: false, end, leftMs };

      this.calls++;
      this.queues.set(name, queue);
      queue.calls.add(call);
      this.sendCalls();
    });
  }

  /**
   * The node sends a write to the watches that it has before it replies. This waits for those that it has lost.
   * @param {string} name @param {() => void} action @returns {void}
   */
  afterWatches(name, action) {
    const waiters = [...this.subscriptions].find((it) => it.waiters && it.name === name)?.waiters;
    if (!waiters) return action();

    const resumed = () => {
      clearTimeout(timer);
      this.afterWatches(name, action);
    };
    const timer = setTimeout(() => waiters.delete(resumed) && action(), WATCH_RESUMES_WITHIN_MS);
    waiters.add(resumed);
  }

  /** @param {Queue} queue @returns {boolean} */
  isOnlyDelayed({ otherReleaseAt = -Infinity }) {
    return performance.now() - Math.max(otherReleaseAt, this.transferredAt) < TIMEOUT_MS;
  }

  /** @param {Subscription} subscription @returns {boolean} */
  isBehindWrite({ name, number }) {
    for (const call of this.queues.get(name)?.calls ?? []) {
      if (call.writes) return call.number < number;
    }
    return false;
  }

  /** Sends the subscriptions and calls whose turn it is. @returns {void} */
  sendCalls() {
    const connection = this.ready;
    // A greeted node refuses the calls behind a login that it refuses.
    if (!connection || (connection.isRenewing && !(this.isLeaving && connection.isGreeted))) return;
    this.unsent.forEach((it) => this.isBehindWrite(it) || this.begin(connection, it));

    // A node of ringwork 0.2 would let later calls pass one that it does not know.
    const openOfKeyMax = connection.isGreeted ? OPEN_CALLS_OF_KEY_MAX : 1;
    for (const [name, queue] of this.queues) {
      if (!queue.calls.size && !queue.open) this.queues.delete(name);
      const waitsFrom = [...this.starting].find((it) => it.name === name)?.number ?? Infinity;

      for (const call of queue.calls) {
        if (queue.isPaused && (queue.open || !this.isLeaving)) break;
        queue.isPaused = false;
        if (!this.isLeaving && (connection.openCalls >= OPEN_CALLS_MAX || connection.uploadCharacters > UPLOAD_CHARACTERS_MAX)) return;
        if (!this.isLeaving && (queue.open >= openOfKeyMax || call.number > waitsFrom)) break;
        if (!call.isSent) this.sendCall(connection, queue, call);
      }
    }
  }

  /** @param {Connection} connection @param {Queue} queue @param {Call} call @returns {void} */
  sendCall(connection, queue, call) {
    const withinMs = Math.floor(Math.min(call.leftMs(), connection.timeoutMsMax));
    const deadline = withinMs >= NODE_TIMEOUT_MS_MIN ? `"timeout_ms":${withinMs},` : "";
    const text = `{${queue.open ? '"pipelined":true,' : ""}${deadline}${call.text.slice(1)}`;
    call.isSent = true;
    queue.open++;
    connection.openCalls++;

    connection.ask(text, (answer) => {
      call.isSent = false;
      queue.open--;
      connection.openCalls--;

      if (answer.retry && answer.problem) {
        call.mayHaveRun ||= answer.problem.code === "unknown";
        if (answer.problem.other_release) queue.otherReleaseAt = performance.now();
        [call.refusal, queue.isPaused] = [answer.problem, true];
      } else {
        queue.failures = 0;
        call.end(answer);
        this.noteProgress();
      }

      // The node refuses the later calls of the key, too. When all are back, they are repeated in their order.
      if (queue.isPaused && !queue.open) {
        connection.after(pauseMs(queue.failures++), () => {
          queue.isPaused = false;
          this.sendCalls();
        });
      }
      connection.judge(answer);
      this.sendCalls();
    });

    connection.uploadCharacters += text.length;
    if (connection.uploadCharacters <= UPLOAD_CHARACTERS_MAX || this.isLeaving) return;
    connection.ask('{"type":"ping"}', () => {
      connection.uploadCharacters = 0;
      this.sendCalls();
    });
  }

  /** The usual deadlines are enough for a connection that has caught up. @returns {void} */
  noteProgress() {
    if (!this.ready?.openCalls) this.patience = 1;
  }

  /** @param {Target} target @param {boolean} isWatch @param {() => string} text @param {(answer: Answer) => void} take @returns {Stop} */
  subscribe(target, isWatch, text, take) {
    if (this.closed) throw new CallError(this.closed);
    const subscription = { text, take, name: nameOf(target), number: ++this.lastNumber, isWatch, id: 0, failures: 0 };
    this.subscriptions.add(subscription);
    this.unsent.add(subscription);
    if (!isWatch) this.starting.add(subscription);
    this.sendCalls();

    return () => {
      const { id } = subscription;
      const isOpen = this.subscriptions.has(subscription) && !this.unsent.has(subscription) && this.ready?.receivers.delete(id);
      if (isOpen) this.ready?.socket?.send(JSON.stringify({ type: "cancel", id }));
      this.forget(subscription);
      this.sendCalls();
    };
  }

  /** @param {Subscription} subscription @returns {void} */
  forget(subscription) {
    for (const set of [this.subscriptions, this.unsent, this.starting, this.ready?.unanswered]) set?.delete(subscription);
    this.releaseWaiters(subscription);
  }

  /** @param {Subscription} subscription @returns {void} */
  releaseWaiters(subscription) {
    const { waiters } = subscription;
    subscription.waiters = undefined;
    waiters?.forEach((resumed) => resumed());
  }

  /** @param {Connection} connection @param {Subscription} subscription @returns {void} */
  begin(connection, subscription) {
    this.unsent.delete(subscription);
    connection.unanswered.add(subscription);
    const again = () => this.subscriptions.has(subscription) && this.unsent.add(subscription) && this.sendCalls();

    subscription.id = connection.send(subscription.text(), (answer) => {
      connection.unanswered.delete(subscription);
      const { problem } = answer;
      const isOtherRelease = problem?.other_release;
      if (problem) connection.receivers.delete(subscription.id);

      if (answer.retry && !(isOtherRelease && subscription.failures >= OTHER_RELEASE_RETRIES_MAX)) {
        if (isOtherRelease) this.releaseWaiters(subscription);
        else if (subscription.isWatch) subscription.waiters ??= new Set();
        connection.after(pauseMs(subscription.failures++), again);
      } else {
        subscription.failures = 0;
        if (problem) this.subscriptions.delete(subscription);
        guarded(() => subscription.take(answer));
        this.releaseWaiters(subscription);
        this.noteProgress();
      }

      connection.judge(answer);
      if ((!answer.retry || isOtherRelease) && this.starting.delete(subscription)) this.sendCalls();
    });
  }

  /** @param {Target} message @param {(reply: unknown) => void} onReply @param {(error: CallError) => void} [onError] @returns {Stop} */
  watch(message, onReply, onError = console.error) {
    const text = stringify({ type: "watch", ...message });
    let last = "";

    return this.subscribe(message, true, () => text, ({ reply, declined, problem = declined }) => {
      // A new connection begins with the reply again.
      const before = last;
      last = stringify([reply, problem]);
      if (last === before) return;
      if (problem) onError(new CallError(problem));
      else onReply(reply);
    });
  }

  /** @param {Target} target @param {(event: unknown, id: number) => void} onEvent @param {EventOptions} [options] @returns {Stop} */
  follow(target, onEvent, { after, onStart, onError = console.error } = {}) {
    /** @param {Problem} problem */
    const fail = (problem) => {
      stop();
      onError(Object.assign(new CallError(problem), { error: undefined }));
    };

    // A wrong `after` has to throw here, and not when the connection is there.
    const text = () => stringify({ type: "follow", ...target, after });
    text();

    const stop = this.subscribe(target, false, text, ({ problem, start, behind, event, event_id: id }) => {
      if (problem) return fail(problem);
      if (id !== undefined) return onEvent(event, (after = id));
      if (behind !== undefined && !onStart) return fail({ code: "behind", detail: `the events after ${after} are not kept` });
      if (behind === undefined && after !== undefined && after !== null) return;
      after = Number(behind ?? start);
      onStart?.(after);
    });
    return stop;
  }
}

/** @param {Client} client @param {Target} target @param {string} method @param {string} kind @returns {Function} */
function member(client, target, method, kind) {
  if (kind === "events") return client.follow.bind(client, target);

  /** @param {unknown} args */
  const message = (args) => ({ ...target, method, arguments: args ?? {} });
  /** @param {unknown} args @param {CallOptions} [options] */
  const call = (args, options) => client.call(message(args), kind === "write", options);
  /** @param {CallError} failure */
  const declined = (failure) => (failure.code === "declined" ? { ok: false, error: failure.error } : Promise.reject(failure));

  return Object.assign(call, {
    /** @param {unknown} args @param {CallOptions} [options] */
    try: (args, options) => call(args, options).then((value) => ({ ok: true, value }), declined),
    /** @param {unknown} args @param {(reply: unknown) => void} onReply @param {(error: CallError) => void} [onError] */
    watch: (args, onReply, onError) => client.watch(message(args), onReply, onError),
  });
}

/** @param {string | string[]} urls @param {GetToken} [getToken] @param {Options} [options] @returns {App} */
export function connect(urls, getToken, options = {}) {
  const client = new Client([urls].flat(), getToken, options);
  client.connect();

  const entities = Object.entries(ENTITIES).map(([entity, methods]) => {
    /** @param {string} key */
    const at = (key) => Object.fromEntries(Object.entries(methods).map(([name, kind]) => [name, member(client, { entity, key }, name, kind)]));
    return [entity, at];
  });
  return {
    ...Object.fromEntries(entities),
    $renew: () => client.reconnect(true),
    $close: () => client.close({ code: "closed", detail: "the client is closed" }),
  };
}
