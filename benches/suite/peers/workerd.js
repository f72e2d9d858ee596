// A Durable Object that does what the suite asks of tests/entities/club.rs, with one copy and without a presence.

/**
 * @typedef {{ send(text: string): void, serializeAttachment(value: string): void, deserializeAttachment(): string }} Socket
 * @typedef {{ get(key: string): any, put(key: string, value: unknown): void }} Rows
 * @typedef {{ acceptWebSocket(socket: Socket): void, storage: { kv: Rows } }} State
 */

export class Club {
  /** @type {Set<Socket>} */
  followers = new Set();

  /** @param {State} state */
  constructor(state) {
    this.state = state;
  }

  /** @returns {Response} */
  fetch() {
    const pair = new (Reflect.get(globalThis, "WebSocketPair"))();
    this.state.acceptWebSocket(pair[1]);
    return new Response(null, /** @type {ResponseInit} */ ({ status: 101, webSocket: pair[0] }));
  }

  /** @param {Socket} socket @param {string} text @returns {void} */
  webSocketMessage(socket, text) {
    const [{ id, type, token, method, arguments: given }, rows] = [JSON.parse(text), this.state.storage.kv];
    if (type === "login") socket.serializeAttachment(token);
    else if (method === "join") rows.put(socket.deserializeAttachment(), true);
    else if (!rows.get(socket.deserializeAttachment())) return socket.send(JSON.stringify({ id, problem: "no member" }));
    else if (type === "follow") this.followers.add(socket);
    else {
      const count = (rows.get("count") ?? 0) + 1;
      const event = JSON.stringify({ id, event_id: count, event: [count, given.text] });
      rows.put("count", count);
      rows.put(`event ${count % 1000}`, event);
      this.followers.forEach((follower) => follower.send(event));
    }
    socket.send(JSON.stringify({ id, reply: null }));
  }

  /** @param {Socket} socket @returns {void} */
  webSocketClose(socket) {
    this.followers.delete(socket);
  }
}

export default {
  /** @param {Request} request @param {{ CLUBS: { getByName(key: string | null): { fetch: typeof fetch } } }} bound @returns {Promise<Response>} */
  fetch: (request, bound) => bound.CLUBS.getByName(request.headers.get("x-key")).fetch(request),
};
