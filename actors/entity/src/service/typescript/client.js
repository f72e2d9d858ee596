/** @import { App, CallOptions, EventOptions, GetToken, Options, Stop } from "./client.d.ts" */

/**
 * @typedef {{ code: string, detail: string, status?: number, error?: unknown }} Problem
 * @typedef {{ id?: number | null, reply?: any, problem?: Problem, retry?: boolean, declined?: Problem, start?: number,
 *   behind?: number, event?: unknown, event_id?: number }} Answer
 * @typedef {ReturnType<typeof setTimeout> | undefined} Timer
 * @typedef {{ text: string, isSent: boolean, mayHaveRun: boolean, refusal?: Problem, end: (answer: Answer) => void }} Call
 * @typedef {{ calls: Set<Call>, open: number, isPaused: boolean, failures: number }} Queue The calls of one key.
 * @typedef {{ text: () => string, take: (answer: Answer) => void, id: number, failures: number }} Subscription
 */

/** @type {Record<string, Record<string, string>>} */
const ENTITIES = {};

const TIMEOUT_MS = 30_000;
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
const PAGE_EVENTS = ["pagehide", "pageshow"];

export class CallError extends Error {
  /** @param {Problem} problem @param {boolean} [mayHaveRun] @param {string} [idempotencyKey] */
  constructor(problem, mayHaveRun = false, idempotencyKey) {
    super(mayHaveRun ? `the call may have taken effect. Its last attempt: ${problem.detail}` : problem.detail);
    this.name = "CallError";
    this.code = problem.code;
    this.error = problem.error;
    this.mayHaveRun = mayHaveRun;
    this.idempotencyKey = idempotencyKey;
  }
}

/** `randomUUID` is missing on pages without HTTPS. @returns {string} */
const randomText = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join("-");

/** Begins a string that stands for a number. It is never sent, so nobody can put it into a text. */
const MARK = `#${randomText()}#`;
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

/** @param {string} text @returns {Answer} */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);

  let isInString = false;
  const marked = text.replace(/\\.|"|-?\d[\d.eE+-]*/g, (token) => {
    if (token === '"') isInString = !isInString;
    return !isInString && /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${MARK}${token}"` : token;
  });
  return JSON.parse(marked, (_, it) => (typeof it === "string" && it.startsWith(MARK) ? BigInt(it.slice(MARK.length)) : it));
}

/** @param {object} message @returns {string} */
function stringify(message) {
  const marked = JSON.stringify(message, (name, it) => {
    if (it instanceof Map || it instanceof Set || (typeof it === "number" && !Number.isFinite(it))) {
      throw new CallError({ code: "bad-call", detail: `${name} is ${it}, which JSON does not have` });
    }
    if (typeof it === "string" && /\p{Surrogate}/u.test(it)) {
      throw new CallError({ code: "bad-call", detail: `${name} has half a character, as of an emoji that was cut` });
    }

    // Such a number may have been rounded. With an exponent, only a float takes it.
    if (Number.isInteger(it) && !Number.isSafeInteger(it)) return MARK + it.toExponential();
    return typeof it === "bigint" ? MARK + it : it;
  });
  return marked.replace(MARKED, "$1");
}

/** It is random, so that the clients of a dead node do not come at once. @param {number} failures @returns {number} */
const pauseMs = (failures) => Math.min(100 * 2 ** failures, 4000) * (0.5 + Math.random());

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
  /** @type {Set<Timer>} */
  timers = new Set();
  /** @type {WebSocket | undefined} */
  socket;
  /** @type {number | undefined} */
  refusesSince;
  heardAt = performance.now();
  lastId = 0;
  openCalls = 0;
  bytesMax = Infinity;
  hasEnded = false;

  /** @param {(problem: Problem) => void} onEnd */
  constructor(onEnd) {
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
    socket.onmessage = ({ data }) => this.receive(parse(data));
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

  /** @param {Answer} answer @returns {void} */
  receive(answer) {
    this.heardAt = performance.now();
    if (typeof answer.id === "number") this.receivers.get(answer.id)?.(answer);
    else if (answer.problem) this.end(answer.problem);
  }

  /** Counts the answer to a call or a subscription. @param {Answer} answer @returns {void} */
  judge({ retry, problem }) {
    if (!retry || !problem || problem.status === 429) return void (this.refusesSince = undefined);
    this.refusesSince ??= this.heardAt;
    if (this.heardAt - this.refusesSince > REFUSALS_FOR_MS) this.end(problem);
  }

  /** A frozen node or a lost network closes nothing. @returns {void} */
  checkSilence() {
    const { heardAt } = this;
    const isSilent = performance.now() - heardAt > (this.openCalls ? BUSY_SILENCE_MS : IDLE_SILENCE_MS);
    if (!isSilent) return this.after(1000, () => this.checkSilence());

    this.ask('{"type":"ping"}', () => {});
    const silent = { code: "disconnected", detail: "the node does not answer" };
    this.after(PING_WITHIN_MS, () => (this.heardAt === heardAt ? this.end(silent) : this.checkSilence()));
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
    for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, this);
  }

  /**
   * A browser keeps a page for its back button, with its socket open. The visitor would stay present.
   * @param {Event} event @returns {void}
   */
  handleEvent(event) {
    if (!("persisted" in event && event.persisted)) return;
    this.newest?.end({ code: "disconnected", detail: "the page was left" });
    clearTimeout(this.timer);
    if (event.type === "pageshow" && !this.closed) this.connect();
  }

  /** @param {boolean} renew @returns {Promise<string>} The message of a login. */
  async login(renew) {
    return JSON.stringify({ type: "login", token: (await this.getToken?.({ renew })) ?? undefined });
  }

  /** @returns {Promise<void>} */
  async connect() {
    const url = String(this.urls[this.turn++ % this.urls.length]);
    const connection = (this.newest = new Connection((problem) => this.disconnected(problem)));
    try {
      // This can wait for the visitor, so it has no deadline.
      const login = await this.login(this.problem?.code === "wrong-token");
      if (connection.hasEnded) return;

      const late = { code: "disconnected", detail: `${url} does not answer` };
      connection.after(CONNECT_WITHIN_MS, () => this.ready || connection.end(late));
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
      const problem = { code: "closed", detail: "the token is now that of another visitor; connect again" };
      const ended = [...this.subscriptions];
      this.close(problem);
      return ended.forEach((subscription) => guarded(() => subscription.take({ problem })));
    }
    [this.ready, this.visitor, this.problem] = [connection, reply.visitor, undefined];
    connection.bytesMax = reply.message_bytes_max;
    connection.after(1000, () => (this.failures = 0));
    connection.checkSilence();
    this.renewLater(connection, reply.expires_in_ms);

    this.subscriptions.forEach((subscription) => this.begin(subscription));
    this.sendCalls();
    guarded(() => this.onStatus?.({ connected: true, visitor: reply.visitor, url }));
  }

  /** @param {Connection} connection @param {number | null} leftMs @returns {void} */
  renewLater(connection, leftMs) {
    if (leftMs === null) return;
    const waitMs = Math.min(Math.max(Number(leftMs) * 0.75, 1000), 24 * HOUR_MS);
    const again = () => this.renewLater(connection, Number(leftMs) - waitMs);

    /** @param {Answer} answer */
    const renewed = ({ reply }) => (reply ? this.renewLater(connection, reply.expires_in_ms) : again());
    connection.after(waitMs, () => this.login(true).then((login) => connection.ask(login, renewed), again));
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
    for (const type of PAGE_EVENTS) globalThis.removeEventListener?.(type, this);
    clearTimeout(this.timer);
    this.subscriptions.clear();
    this.newest?.end(problem);
    this.queues.forEach((queue) => queue.calls.forEach((call) => call.end({ problem })));
  }

  /**
   * @param {{ entity: string, key: string }} message @param {boolean} writes @param {CallOptions} [options]
   * @returns {Promise<unknown>}
   */
  call(message, writes, { timeoutMs = TIMEOUT_MS, idempotencyKey = writes ? randomText() : undefined } = {}) {
    return new Promise((resolve, reject) => {
      if (this.closed) throw new CallError(this.closed);
      if (this.calls >= CALLS_MAX) throw new CallError({ code: "overloaded", detail: `${CALLS_MAX} calls wait already` });
      if (!(timeoutMs > 0 && timeoutMs <= HOUR_MS)) throw new RangeError(`timeoutMs is 1 to ${HOUR_MS}`);

      const text = stringify({ type: "call", ...message, idempotency_key: idempotencyKey });
      const name = `${message.entity}/${message.key}`;
      const queue = this.queues.get(name) ?? { calls: new Set(), open: 0, isPaused: false, failures: 0 };
      const timer = setTimeout(() => {
        const cause = this.problem ?? call.refusal;
        call.end({ problem: { code: "timeout", detail: `no reply within ${timeoutMs} ms${cause ? `: ${cause.detail}` : ""}` } });
      }, timeoutMs);

      /** @param {Answer} answer */
      const end = ({ reply, problem }) => {
        if (!queue.calls.delete(call)) return;
        this.calls--;
        clearTimeout(timer);
        if (!queue.calls.size && !queue.open) this.queues.delete(name);

        if (!problem) return resolve(reply);
        reject(new CallError(problem, writes && problem.code !== "declined" && (call.mayHaveRun || call.isSent), idempotencyKey));
      };
      /** @type {Call} */
      const call = { text, isSent: false, mayHaveRun: false, end };

      this.calls++;
      this.queues.set(name, queue);
      queue.calls.add(call);
      this.sendCalls();
    });
  }

  /** @returns {void} */
  sendCalls() {
    const connection = this.ready;
    if (!connection) return;

    for (const [name, queue] of this.queues) {
      if (!queue.calls.size && !queue.open) this.queues.delete(name);
      for (const call of queue.calls) {
        if (connection.openCalls >= OPEN_CALLS_MAX) return;
        if (queue.isPaused || queue.open >= OPEN_CALLS_OF_KEY_MAX) break;
        if (!call.isSent) this.sendCall(connection, queue, call);
      }
    }
  }

  /** @param {Connection} connection @param {Queue} queue @param {Call} call @returns {void} */
  sendCall(connection, queue, call) {
    const text = queue.open ? `{"pipelined":true,${call.text.slice(1)}` : call.text;
    call.isSent = true;
    queue.open++;
    connection.openCalls++;

    connection.ask(text, (answer) => {
      call.isSent = false;
      queue.open--;
      connection.openCalls--;

      if (answer.retry && answer.problem) {
        call.mayHaveRun ||= answer.problem.code === "unknown";
        [call.refusal, queue.isPaused] = [answer.problem, true];
      } else {
        queue.failures = 0;
        call.end(answer);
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
  }

  /** @param {() => string} text @param {(answer: Answer) => void} take @returns {Stop} */
  subscribe(text, take) {
    if (this.closed) throw new CallError(this.closed);
    const subscription = { text, take, id: 0, failures: 0 };
    this.subscriptions.add(subscription);
    this.begin(subscription);

    return () => {
      const { id } = subscription;
      const isOpen = this.subscriptions.delete(subscription) && this.ready?.receivers.delete(id);
      if (isOpen) this.ready?.socket?.send(JSON.stringify({ type: "cancel", id }));
    };
  }

  /** @param {Subscription} subscription @returns {void} */
  begin(subscription) {
    const connection = this.ready;
    if (!connection || !this.subscriptions.has(subscription)) return;

    subscription.id = connection.send(subscription.text(), (answer) => {
      if (answer.problem) connection.receivers.delete(subscription.id);
      if (answer.retry) {
        connection.after(pauseMs(subscription.failures++), () => this.begin(subscription));
      } else {
        subscription.failures = 0;
        if (answer.problem) this.subscriptions.delete(subscription);
        guarded(() => subscription.take(answer));
      }
      connection.judge(answer);
    });
  }

  /** @param {object} message @param {(reply: unknown) => void} onReply @param {(error: CallError) => void} [onError] @returns {Stop} */
  watch(message, onReply, onError = console.error) {
    const text = stringify({ type: "watch", ...message });
    let last = "";

    return this.subscribe(() => text, ({ reply, declined, problem = declined }) => {
      // A new connection begins with the reply again.
      const before = last;
      last = stringify([reply, problem]);
      if (last === before) return;
      if (problem) onError(new CallError(problem));
      else onReply(reply);
    });
  }

  /** @param {object} target @param {(event: unknown, id: number) => void} onEvent @param {EventOptions} [options] @returns {Stop} */
  follow(target, onEvent, { after, onStart, onError = console.error } = {}) {
    /** @param {Problem} problem */
    const fail = (problem) => {
      stop();
      onError(Object.assign(new CallError(problem), { error: undefined }));
    };

    // A wrong `after` has to throw here, and not when the connection is there.
    const text = () => stringify({ type: "follow", ...target, after });
    text();

    const stop = this.subscribe(text, ({ problem, start, behind, event, event_id: id }) => {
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

/** @param {Client} client @param {{ entity: string, key: string }} target @param {string} method @param {string} kind @returns {Function} */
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
  return { ...Object.fromEntries(entities), $close: () => client.close({ code: "closed", detail: "the client is closed" }) };
}
