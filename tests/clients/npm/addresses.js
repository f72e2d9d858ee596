// The suites have addresses built in: Riak's default ports, and others where they expect nobody to listen. The former
// are led to the first node. The latter are refused here, so that no test reaches anything but our nodes.
const net = require("node:net");

const httpPorts = process.env.HTTP_PORTS.split(" ").map(Number);
const pbPorts = process.env.PB_PORTS.split(" ").map(Number);
const defaults = { 8098: httpPorts[0], 8087: pbPorts[0] };
const connect = net.Socket.prototype.connect;

net.Socket.prototype.connect = function (...given) {
  // net.connect() passes its arguments as one list.
  const [first, ...rest] = given.flat();
  const options = typeof first === "object" ? first : { port: first, host: rest.find((it) => typeof it === "string") };
  const host = options.host ?? "localhost";
  const port = defaults[options.port] ?? Number(options.port);

  if (["localhost", "127.0.0.1"].includes(host) && [...httpPorts, ...pbPorts].includes(port)) {
    return connect.call(this, { host: "127.0.0.1", port }, rest.find((it) => typeof it === "function"));
  }

  const error = Object.assign(new Error(`connect ECONNREFUSED ${host}:${options.port}`), { code: "ECONNREFUSED" });
  this.connecting = true;
  setImmediate(() => this.destroy(error));
  return this;
};

module.exports = { pbPorts };
