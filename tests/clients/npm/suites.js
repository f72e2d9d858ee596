// For each client, its suite at the open cluster and at the closed node: the files, how many tests must run, and which
// fail. A test may fail only if it also fails on Riak 3.2, or needs something under "Missing" in docs/kv.md, and only
// with the error that is named here. `repeated` tests give indexing two seconds, so a busy machine gets further tries.
const childProcess = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { readInheritedOptions, replaceAgent } = require("./older_node");

function shipped(client, pattern) {
  return () => {
    const folder = path.join(path.dirname(require.resolve(`${client}/package.json`)), "test");
    const names = fs.readdirSync(folder, { recursive: true }).filter((name) => pattern.test(name));
    return names.sort().map((name) => path.join(folder, name));
  };
}

const javaScript = (error) => ({ error, reason: 'MapReduce source in JavaScript is under "Missing" in docs/kv.md' });
const wrongPath = (error) => ({
  error,
  reason: "fails on Riak 3.2 too, which has no search; the client updates at /search/query/I/update, not at /solr",
});
const functionText = {
  error: /expected .function\(\) /,
  reason: "fails with Riak too: it asks no server, and expects a function to be printed as in an old Node.js",
};

const basho = { files: () => [path.join(__dirname, "basho.js")] };

const noRiak = {
  files: shipped("no-riak", /\.js$/),
  prepare() {
    require("no-riak/test/globals");
    // The suite switches security with riak-admin. Here the tests that need it get a node of their own.
    childProcess.exec = (_command, _options, done) => done();

    // The suite's password has six bytes, and a node demands eight.
    const riak = require("no-riak");
    riak.Client = class extends riak.Client {
      constructor(options) {
        if (options?.auth?.password === "secret") options.auth.password = process.env.PASSWORD ?? "secret";
        super(options);
      }
    };
  },
};

module.exports = {
  nodiak: {
    open: {
      files: shipped("nodiak", /\.js$/),
      prepare() {
        replaceAgent();
        Object.assign(process.env, { NODIAK_2I: "true", NODIAK_SEARCH: "true" });
      },
      tests: 36,
    },
  },
  "riak-js": {
    open: {
      files: shipped("riak-js", /-test\.js$/),
      prepare: readInheritedOptions,
      repeated: ["http-client-solr-tests Searching via Solr interface"],
      tests: 102,
      exceptions: {
        "http-client-search-tests Add a document": wrongPath(/statusCode: 40[045]/),
        "http-client-search-tests Find added document": wrongPath(/expected 0 to be 1/),
        "http-client-search-tests Remove the added document": wrongPath(/statusCode: 40[045]/),
        "protocol-buffers-client-tests Gets bucket properties": {
          error: /undefined \(reading 'should'\)/,
          reason: "fails on Riak 3.2 too: its buckets have write_once, and the client's decoder refuses that field",
        },
        "http-client-tests Get all": javaScript(/JavaScript source/),
        "http-mapreduce-client-tests Map to a custom function": javaScript(/JavaScript source/),
        "protocol-buffers-mapreduce-client Map to a custom function": javaScript(/expected undefined to exist/),
        "mapper-tests Phases are added correctly": functionText,
        "meta-tests Can be passed multiple option objects, and it mixes in correctly": functionText,
      },
    },
  },
  "no-riak": {
    open: {
      ...noRiak,
      options: { fgrep: "Security enabled", invert: true },
      repeated: ["Yokozuna search API search search"],
      tests: 99,
      exceptions: {
        "Map/Reduce map/reduce": javaScript(/JavaScript source/),
        "Map/Reduce map/reduce - keep=false": javaScript(/JavaScript source/),
      },
    },
    closed: { ...noRiak, options: { fgrep: "Security enabled" }, tests: 6 },
  },
  "basho-riak-client": {
    open: {
      ...basho,
      options: { fgrep: "a closed node", invert: true },
      tests: 25,
      exceptions: {
        "a cluster objects come only if changed": {
          error: /null \(reading 'toBuffer'\)/,
          reason: "fails with Riak too: the client needs a vclock, and Riak's source answers only `unchanged`",
        },
      },
    },
    closed: { ...basho, options: { fgrep: "a closed node" }, tests: 2 },
  },
};
