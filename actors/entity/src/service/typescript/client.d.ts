/** An integer of 64 bits or more. It is a `bigint` only if a `number` would round it. */
export type Int64 = number | bigint;

/** Why a call or a subscription has failed. */
export declare class CallError<Declined = unknown> extends Error {
  /** Such as `declined`, `not-permitted` or `timeout`. */
  readonly code: string;
  /** With the code `declined`: the `Err` of the method. */
  readonly error: Declined | undefined;
  /** Whether a write may have taken effect. To find out, repeat it with `idempotencyKey`. */
  readonly mayHaveRun: boolean;
  readonly idempotencyKey: string | undefined;
}

export interface CallOptions {
  /** For how long the call is repeated, up to an hour. The default is 30 seconds, and more on a slow network or during a deploy. */
  timeoutMs?: number;
  /** A random one by default. */
  idempotencyKey?: string;
  /** Makes the call a part of the page's trace. It has the format of the header of that name. */
  traceparent?: string;
}

export interface Method<Arguments, Reply, Declined> {
  /** Rejects with a `CallError`. */
  (args: Arguments, options?: CallOptions): Promise<Reply>;
  /** The same, but returns the method's `Err`. */
  try(args: Arguments, options?: CallOptions): Promise<{ ok: true; value: Reply } | { ok: false; error: Declined }>;
}

/** Ends a subscription. */
export type Stop = () => void;

export interface Watchable<Arguments, Reply, Declined> extends Method<Arguments, Reply, Declined> {
  /** Gets the reply now, and again when it changes. Any error but `declined` ends the watch. */
  watch(args: Arguments, onReply: (reply: Reply) => void, onError?: (error: CallError<Declined>) => void): Stop;
}

export interface EventOptions {
  /** The id of the last event that the page has. By default, the events begin now. */
  after?: number;
  /** Read the state here. It is called at the start without `after`, and if events were missed. */
  onStart?: (lastId: number) => void;
  /** It ends the subscription. Without `onStart`, missed events are the error `behind`. */
  onError?: (error: CallError<never>) => void;
}

/** Gets each event once, and in order. */
export type Events<Event> = (onEvent: (event: Event, id: number) => void, options?: EventOptions) => Stop;

/** With `renew`, the last token was refused or ends soon, so do not take it from a cache. `null` is no login. */
export type GetToken = (wanted: { renew: boolean }) => string | null | Promise<string | null>;

/** `isOtherRelease` says that the node has other methods or types than the program that has generated this client. */
export type Status =
  | { connected: true; visitor: string | null; url: string; isOtherRelease?: boolean }
  | { connected: false; error: CallError };

export interface Options {
  onStatus?: (status: Status) => void;
  /** For runtimes without a global one, such as Node.js 20. */
  WebSocket?: new (url: string) => unknown;
}

/** Connects to one of these nodes or proxies, and to the next one if that fails. Public methods need no token. */
export declare function connect(urls: string | string[], getToken?: GetToken, options?: Options): App;

export interface App {
  /** Asks for a new token now. If it is another visitor's, the client closes, and sends no further call. */
  $renew(): void;
  /** Ends the connection and its subscriptions. Open calls fail with the code `closed`, but run if it is connected. */
  $close(): void;
}
