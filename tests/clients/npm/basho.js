// The package of basho-riak-client has no tests. These use each of its commands, at the nodes in turn.
const { deepEqual, equal, match, ok, rejects } = require("node:assert/strict");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const Riak = require("basho-riak-client");
const { pbPorts } = require("./addresses");

const { CRDT, KV } = Riak.Commands;
const PATIENCE_MS = 120_000;
let client;

// The client reports most errors as strings.
const promised = (start) =>
  new Promise((resolve, reject) => start((error, answer) => (error ? reject(new Error(error)) : resolve(answer))));
const call = (method, ...options) => promised((done) => client[method](...options, done));
const execute = (Command, options) => promised((done) => client.execute(new Command(options, done)));
const texts = (answer) => answer.values.map((object) => object.value.toString()).sort();

function streamed(method, options) {
  const parts = [];
  return promised((done) =>
    client[method](options, (error, part) => {
      parts.push(part);
      if (error || part.done) done(error, parts);
    }),
  );
}

// For properties and indexes, which reach the nodes a little later. Each node must agree.
async function eventually(check) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      for (let turn = 0; turn < pbPorts.length; turn++) await check();
      return;
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(200);
    }
  }
}

async function connect(options) {
  const common = { remoteAddress: "127.0.0.1", connectionTimeout: PATIENCE_MS, requestTimeout: PATIENCE_MS };
  const nodes = pbPorts.map((remotePort) => new Riak.Node({ ...common, remotePort, ...options }));
  // A second attempt would hide an error.
  client = await promised((done) => new Riak.Client(new Riak.Cluster({ nodes, executionAttempts: 1 }), done));
}

describe("a cluster", () => {
  before(() => connect());
  after(() => call("stop"));

  it("answers a ping and names its version", async () => {
    ok(await call("ping"));
    match((await call("fetchServerInfo")).server_version, /^\d+\.\d+\.\d+/);
  });

  describe("objects", () => {
    const bucket = "basho-objects";

    it("keep their metadata, links and index entries", async () => {
      const [meta, links] = [[{ key: "Größe", value: "groß" }], [{ bucket, key: "other", tag: "next" }]];
      const value = new KV.RiakObject().setValue(Buffer.from([0, 255])).setContentType("image/x-test");
      value.setContentEncoding("identity").setUserMeta(meta).addToIndex("age_int", -7).setLinks(links);
      await call("storeValue", { bucket, key: "a/ü", value, w: 3, dw: 2, pw: 1, timeout: PATIENCE_MS });

      const [found] = (await call("fetchValue", { bucket, key: "a/ü", r: 2, pr: 1, notFoundOk: false })).values;
      deepEqual([...found.value], [0, 255]);
      deepEqual([found.contentType, found.contentEncoding], ["image/x-test", "identity"]);
      deepEqual([found.userMeta, found.links, found.getIndex("age_int")], [meta, links, [-7]]);
      ok(Math.abs(found.getLastModified() - Date.now()) < 2 * PATIENCE_MS);
    });

    it("get a key, and can be stored as they were read", async () => {
      const { generatedKey: key } = await call("storeValue", { bucket, value: { n: 1 } });
      const [value] = (await call("fetchValue", { bucket, key, convertToJs: true })).values;
      value.value.n += 1;
      deepEqual(texts(await call("storeValue", { value, returnBody: true })), ['{"n":2}']);
    });

    it("can be large", async () => {
      const value = Buffer.alloc(2 << 20, "large");
      await call("storeValue", { bucket, key: "large", value });
      ok(value.equals((await call("fetchValue", { bucket, key: "large" })).values[0].value));
    });

    it("come without a value", async () => {
      const at = { bucket, key: "head" };
      const stored = await call("storeValue", { ...at, value: "v", returnHead: true });
      deepEqual(texts(stored), [""]);
      deepEqual(texts(await call("fetchValue", { ...at, headOnly: true })), [""]);
    });

    it("come only if changed", async () => {
      const { vclock } = await call("storeValue", { bucket, key: "same", value: "v", returnHead: true });
      ok((await call("fetchValue", { bucket, key: "same", ifModified: vclock })).isUnchanged);
    });

    it("are written on conditions", async () => {
      const put = (options) => call("storeValue", { bucket, key: "if", value: "v", returnBody: true, ...options });
      const { vclock } = await put({ ifNoneMatch: true });
      await rejects(put({ ifNoneMatch: true }), /match_found/);
      await put({ ifNotModified: true, vclock });
      await rejects(put({ ifNotModified: true, vclock }), /modified/);
    });

    it("have siblings until these are resolved, and are deleted", async () => {
      const at = { bucketType: "siblings", bucket, key: "k" };
      for (const value of ["a", "b"]) await call("storeValue", { ...at, value });
      deepEqual(texts(await call("fetchValue", at)), ["a", "b"]);

      const [value] = (await call("fetchValue", { ...at, conflictResolver: (all) => all[0] })).values;
      const { values, vclock } = await call("storeValue", { value, returnBody: true });
      equal(values.length, 1);
      await call("deleteValue", { ...at, vclock, rw: 3 });
      ok((await call("fetchValue", at)).isNotFound);
    });

    it("show a concurrent delete as a sibling", async () => {
      const at = { bucketType: "siblings", bucket, key: "deleted" };
      const { vclock } = await call("storeValue", { ...at, value: "a", returnBody: true });
      await call("storeValue", { ...at, value: "b", vclock });
      await call("deleteValue", { ...at, vclock });
      const { values } = await call("fetchValue", { ...at, returnDeletedVClock: true });
      deepEqual(values.map((object) => object.getIsTombstone()).sort(), [false, true]);
    });

    it("have three replicas", async () => {
      const { preflist } = await call("fetchPreflist", { bucket, key: "k" });
      equal(new Set(preflist.map((replica) => replica.partition)).size, 3);
    });

    it("are refused with Riak's errors", async () => {
      await rejects(call("fetchValue", { bucket, key: "k", r: 4 }), /{n_val_violation,3}/);
      await rejects(call("fetchValue", { bucketType: "none", bucket, key: "k" }), /no_type/);
    });
  });

  describe("properties", () => {
    it("of a bucket are set and reset", async () => {
      const bucket = "basho-properties";
      const { chashKeyfun } = await call("fetchBucketProps", { bucket });
      const wanted = { nVal: 2, r: 1, pw: 1, allowMult: true, notFoundOk: false, oldVClock: 9, chashKeyfun };
      await call("storeBucketProps", { bucket, ...wanted, precommit: [], postcommit: [] });
      await eventually(async () => {
        const found = await call("fetchBucketProps", { bucket });
        deepEqual(found, { ...found, ...wanted });
      });
      await call("resetBucketProps", { bucket });
      await eventually(async () => equal((await call("fetchBucketProps", { bucket })).nVal, 3));
    });

    it("of a type are set", async () => {
      await call("storeBucketTypeProps", { bucketType: "hlls", hllPrecision: 12 });
      await eventually(async () => {
        const found = await call("fetchBucketTypeProps", { bucketType: "hlls" });
        deepEqual([found.dataType, found.hllPrecision], ["hll", 12]);
      });
    });
  });

  describe("queries", () => {
    const bucket = "basho-queries";
    const keys = ["0", "1", "2", "3", "4"];
    const query = (options) => call("secondaryIndexQuery", { bucket, indexName: "n_int", stream: false, ...options });
    const keysOf = (answer) => answer.values.map((entry) => entry.objectKey);

    before(async () => {
      for (const key of keys) {
        const value = new KV.RiakObject().setValue(key).addToIndex("n_int", 10 + Number(key));
        await call("storeValue", { bucket, key, value, w: 3, dw: 3 });
      }
    });

    it("list buckets and keys", async () => {
      ok((await streamed("listBuckets", {})).some((part) => part.buckets.includes(bucket)));
      deepEqual((await streamed("listKeys", { bucket })).flatMap((part) => part.keys).sort(), keys);
      deepEqual((await call("listKeys", { bucket: "basho-empty", stream: false })).keys, []);
    });

    it("find a term, a bucket, or nothing", async () => {
      deepEqual(keysOf(await query({ indexKey: 12 })), ["2"]);
      deepEqual(keysOf(await query({ indexName: "$bucket", indexKey: "_", paginationSort: true })), keys);
      deepEqual(keysOf(await query({ indexKey: 99 })), []);
    });

    it("page through a range", async () => {
      const range = { rangeStart: 11, rangeEnd: 20, maxResults: 3, returnKeyAndIndex: true };
      const first = await query(range);
      deepEqual(keysOf(first), ["1", "2", "3"]);
      const second = await query({ ...range, continuation: first.continuation.toBuffer() });
      deepEqual([second.values, second.continuation], [[{ indexKey: 14, objectKey: "4" }], null]);
    });

    it("map and reduce", async () => {
      const erlang = (name) => ({ language: "erlang", module: "riak_kv_mapreduce", function: name });
      const phases = [
        { map: { ...erlang("map_object_value"), keep: true } },
        { reduce: erlang("reduce_string_to_integer") },
        { reduce: erlang("reduce_sum") },
      ];
      const job = JSON.stringify({ inputs: bucket, query: phases });
      const answer = await promised((done) => client.mapReduce(job, done, false));
      deepEqual([answer.phase_0.sort(), answer.phase_2], [keys, [10]]);
    });
  });

  describe("data types", () => {
    const of = (bucketType) => ({ bucketType, bucket: "basho", key: "k" });

    it("count", async () => {
      ok((await call("fetchCounter", of("counters"))).isNotFound);
      const made = await call("updateCounter", { bucketType: "counters", bucket: "basho", increment: 5 });
      const at = { ...of("counters"), key: made.generatedKey };
      equal((await call("updateCounter", { ...at, increment: -5 })).counterValue, 0);
      await call("updateCounter", { ...at, increment: -2, returnBody: false });
      equal((await call("fetchCounter", at)).counterValue, -2);
    });

    it("keep sets", async () => {
      ok((await call("fetchSet", of("sets"))).isNotFound);
      const { context } = await call("updateSet", { ...of("sets"), additions: ["a", "b"] });
      await call("updateSet", { ...of("sets"), additions: ["c"], removals: ["a"], context });
      deepEqual((await call("fetchSet", of("sets"))).values, ["b", "c"]);
      await rejects(call("updateSet", { ...of("counters"), additions: ["a"] }), /Operation type is `set`/);
    });

    it("keep maps", async () => {
      ok((await call("fetchMap", of("maps"))).isNotFound);
      const fill = new CRDT.UpdateMap.MapOperation();
      fill.incrementCounter("c", 2).addToSet("s", "a").setRegister("r", "v").setFlag("f", true);
      fill.map("m").incrementCounter("c", 3);
      const { map, context } = await call("updateMap", { ...of("maps"), op: fill });
      deepEqual([map.counters.c, map.sets.s, `${map.registers.r}`, map.flags.f], [2, ["a"], "v", true]);
      equal(map.maps.m.counters.c, 3);

      const clear = new CRDT.UpdateMap.MapOperation();
      clear.removeCounter("c").removeSet("s").removeRegister("r").removeFlag("f").removeMap("m");
      await call("updateMap", { ...of("maps"), op: clear, context });
      deepEqual(Object.values((await call("fetchMap", of("maps"))).map).flatMap(Object.keys), []);
    });

    it("estimate", async () => {
      ok((await execute(CRDT.FetchHll, of("hlls"))).isNotFound);
      await execute(CRDT.UpdateHll, { ...of("hlls"), additions: ["a", "b", "a"] });
      equal((await execute(CRDT.FetchHll, of("hlls"))).cardinality, 2);
    });
  });

  describe("search", () => {
    const [bucket, indexName, schemaName] = ["basho-search", "basho", "basho"];

    it("stores a schema and an index", async () => {
      const { content } = await call("fetchSchema", { schemaName: "_yz_default" });
      await call("storeSchema", { schemaName, schema: content });
      await eventually(async () => equal((await call("fetchSchema", { schemaName })).content, content));
      await call("storeIndex", { indexName, schemaName, nVal: 3, timeout: PATIENCE_MS });
      const wanted = [{ indexName, schemaName, nVal: 3 }];
      await eventually(async () => deepEqual(await call("fetchIndex", { indexName }), wanted));
    });

    it("finds objects", async () => {
      await call("storeBucketProps", { bucket, searchIndex: indexName });
      await eventually(async () => equal((await call("fetchBucketProps", { bucket })).searchIndex, indexName));
      for (const age of [1, 2, 3, 4]) {
        await call("storeValue", { bucket, key: `k${age}`, value: { kind_s: "cat", age_i: age, tags_ss: ["a", "b"] } });
      }

      const query = { q: "cat", defaultField: "kind_s", defaultOperation: "and", filterQuery: "age_i:[2 TO *]" };
      const page = { sortField: "age_i desc", start: 1, maxRows: 1, returnFields: ["_yz_rk", "age_i", "tags_ss"] };
      await eventually(async () => {
        const found = await call("search", { indexName, ...query, ...page });
        deepEqual([found.numFound, found.docs], [3, [{ _yz_rk: "k3", age_i: 3, tags_ss: ["a", "b"] }]]);
      });
    });

    it("deletes an index that no bucket uses", async () => {
      await rejects(call("deleteIndex", { indexName }), /basho-search/);
      await call("storeBucketProps", { bucket, searchIndex: "_dont_index_" });
      await eventually(async () => ok((await call("fetchBucketProps", { bucket })).searchIndex !== indexName));
      await call("deleteIndex", { indexName });
      await eventually(() => rejects(call("fetchIndex", { indexName }), /notfound/));
    });
  });

  it("refuses time series and goes on", async () => {
    const [table, key] = ["t", ["k"]];
    const requests = {
      tsStore: { table, rows: [key] },
      tsDescribe: { table },
      tsQuery: { query: "select * from t" },
      tsGet: { table, key },
      tsDelete: { table, key },
      tsListKeys: { table },
    };
    for (const [method, options] of Object.entries(requests)) {
      await rejects(call(method, options), /Unknown message code/);
    }
    ok(await call("ping"));
  });
});

describe("a closed node", () => {
  const at = { bucket: "basho", key: "k" };

  before(() => {
    const { PASSWORD: password, AUTHORITY: authority } = process.env;
    return connect({ auth: { user: "no-riak", password, ca: fs.readFileSync(authority, "utf8") } });
  });
  after(() => call("stop"));

  it("allows what was granted", async () => {
    await call("storeValue", { ...at, value: "v" });
    deepEqual(texts(await call("fetchValue", at)), ["v"]);
  });

  it("refuses the rest", () => rejects(call("deleteValue", at), /Permission denied/));
});
