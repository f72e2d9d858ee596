// Gives old clients what they expect of Node.js 0.10, at run time, so that their files stay untouched.
const http = require("node:http");

// The agent of nodiak overrides internals that have changed. Node's own agent now keeps connections alive.
function replaceAgent() {
  require("agentkeepalive");
  require.cache[require.resolve("agentkeepalive")].exports = class extends http.Agent {
    constructor(options) {
      super({ ...options, keepAlive: true });
    }
  };
}

// riak-js has the path and headers of a request in inherited getters, which Node no longer reads.
function readInheritedOptions() {
  const request = http.request;
  http.request = (options, answered) => request({ ...options, path: options.path, headers: options.headers }, answered);
  // The default of that time. Without it the suite opens 600 connections at once.
  http.globalAgent.maxSockets = 5;
}

module.exports = { replaceAgent, readInheritedOptions };
