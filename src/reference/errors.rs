//! The text of the page of errors: for each problem code its status, when it is sent, and what to do about it. A test
//! compares it with the codes in the sources.

/// A row of the page: status, codes, when, what to do.
pub(super) type Row = (&'static str, &'static [&'static str], &'static str, &'static str);

/// Answers to requests of any kind.
pub(super) const REQUESTS: &[Row] = &[
    (
        "400, 414, 431",
        &["unreadable-request"],
        "no HTTP/1.1 request, such as TLS or HTTP/2; a wrong `Host`, `Content-Length` or \
         `Transfer-Encoding`; a target or head that is too long. The connection is closed",
        "",
    ),
    (
        "400",
        &["bad-path"],
        "the user or the setting in the path is empty, too long or not decodable: a stray `%`, or not \
         UTF-8",
        "",
    ),
    ("400", &["bad-user"], "the user is empty, longer than 128 bytes, or has a control character", ""),
    ("400", &["bad-query"], "a parameter's name or value is not decodable", ""),
    (
        "400",
        &["unknown-parameter", "doubled-parameter"],
        "a parameter this route does not know, or one given twice",
        "",
    ),
    ("400", &["bad-parameter"], "a value out of range, or of the wrong kind", ""),
    (
        "400",
        &["missing-parameter"],
        "DELETE without `through`; a preference list without `service` or `key`",
        "",
    ),
    ("400", &["bad-call"], "a key or an item that a module of one's own cannot have; the text says why", ""),
    (
        "401",
        &["login-needed", "wrong-login"],
        "the cluster has users, and the request names none or a wrong one; see [security](security.md)",
        "",
    ),
    ("403", &["not-permitted"], "the user lacks a permission, which the text names", ""),
    ("426", &["https-needed"], "the cluster takes encrypted connections only", ""),
    ("429", &["too-many-logins"], "ten failed logins came from this address within a minute", ""),
    ("500", &["failed"], "the node could not do what it should, such as getting random bytes", ""),
    ("403", &["foreign-origin"], "a web page of another site would change the cluster", ""),
    ("400", &["impossible-quorum"], "numbers that no preference list can fulfil, such as `r=4` of 3", ""),
    (
        "400",
        &["bad-position"],
        "`after`, `before`, `through`, `Last-Event-ID`: neither id nor cursor, a cursor of the other \
         direction, a `through` more than five minutes ahead",
        "",
    ),
    (
        "400",
        &["bad-header", "doubled-header"],
        "`Idempotency-Key` or `Last-Event-ID` not visible ASCII, or given twice",
        "",
    ),
    (
        "400",
        &["bad-idempotency-key"],
        "empty, too long, or a UUIDv7 or ULID whose time is more than five minutes off",
        "",
    ),
    (
        "400",
        &["bad-body"],
        "empty, cut off, compressed, not UTF-8, not a JSON object, an unknown or missing field",
        "",
    ),
    ("400", &["bad-prefix"], "a `prefix` over 128 bytes, or with a control character", ""),
    (
        "400",
        &["bad-text", "bad-from"],
        "an empty text; a `from` that is empty, over 128 bytes, or has a control character",
        "",
    ),
    (
        "400",
        &["bad-properties", "bad-bucket-type"],
        "a property of a bucket type is wrong (`props` has Riak's word for each); a name that is \
         none, or is reserved",
        "",
    ),
    (
        "400",
        &["bad-search", "bad-document", "bad-index"],
        "a query or one of its parameters, a document, an index or a schema is wrong; the text says what",
        "",
    ),
    ("404", &["unknown-index", "unknown-schema"], "there is no such search index or schema", ""),
    (
        "409",
        &["document-exists", "index-in-use", "schema-in-use"],
        "`overwrite=false` was sent, and there is a document with this id; a bucket uses the index, or an \
         index the schema",
        "",
    ),
    (
        "503",
        &["search-too-slow"],
        "the search was stopped at `timeAllowed`, or at `http.request_timeout`; narrow it down",
        "",
    ),
    ("404", &["no-such-route"], "no such path", ""),
    ("404", &["unknown-bucket-type"], "there is no such bucket type", ""),
    (
        "409",
        &["bucket-type-active", "bucket-type-not-ready"],
        "it is in use, so it is not created anew; not every member has it yet",
        "",
    ),
    ("405", &["method-not-allowed"], "the path is there, the method does nothing", ""),
    (
        "408",
        &["body-timeout"],
        "the body did not arrive within `http.request_timeout`; one above 64 KiB has a second more \
         for each 256 KiB that come. Nothing was written",
        "",
    ),
    ("409", &["declined"], "what is stored speaks against the write, in a module of one's own", ""),
    ("409", &["other-value"], "another writer was first, in a module of one's own", "read, and decide again"),
    ("409", &["idempotency-key-reused"], "the key, or the id it became, has another content", ""),
    ("409", &["deleted"], "the log is deleted up to an id above this message's", ""),
    ("413", &["too-large"], "the body exceeds `http.body_bytes_max`, or the text `chat.text_bytes_max`", ""),
    ("415", &["not-json"], "another content type than `application/json`", ""),
    (
        "503",
        &["overloaded"],
        "a queue is full: requests inside, a vnode, the storage, the pool. Nothing was written",
        "",
    ),
    (
        "503",
        &["starting"],
        "the node has not yet heard of the other members (3 s at most) and would take all of them for \
         down. Nothing was written; `/ping`, `/metrics`, `/health/…` and `/admin/…` answer",
        "",
    ),
    ("503", &["stopping"], "the node is about to end. Nothing was written", ""),
    (
        "503",
        &["unavailable"],
        "too few replicas can serve: a vnode rests after panics, its store cannot be read, the module \
         could not, there is no connection; or the node waits to be taken into a cluster, or was \
         stopped and has just gone on. Nothing was written",
        "",
    ),
    (
        "503",
        &["expired"],
        "the deadline had passed before a replica came to the request. Nothing was written",
        "",
    ),
    (
        "503",
        &["uncovered"],
        "a list would not be whole: of the partitions that `detail` names no complete replica can be \
         asked",
        "",
    ),
    (
        "503",
        &["too-few-nodes"],
        "`node_confirms` asks for more nodes than there are. Nothing was written",
        "",
    ),
    (
        "503",
        &["too-few-replicas", "too-few-primaries"],
        "fewer can be asked than r, w, dw, pr or pw need",
        "",
    ),
    (
        "504",
        &["unknown"],
        "the deadline passed, or replicas failed with fewer than w acknowledgements: a write may \
         still appear. Retry with the same key; simply repeat a read",
        "",
    ),
    ("404", &["no-such-module"], "the node does not run the module of this route", ""),
];

/// Errors for cluster changes. Nothing was changed, except possibly after `deadline`.
pub(super) const CHANGES: &[Row] = &[
    ("409", &["not-the-claimant"], "the claimant has changed while it was asked", "try again"),
    ("400", &["seed-is-self"], "the seed is the asked node", "name another member; `--node` is who joins"),
    (
        "400",
        &["not-a-cluster-port"],
        "something else answers there, perhaps HTTP",
        "the member's `cluster.address` (8099), not its `http.address` (8098)",
    ),
    (
        "400",
        &["bad-location"],
        "no location may be called so",
        "up to 256 bytes, without control characters or spaces at the ends; `node.location` takes up \
         to 64 characters",
    ),
    (
        "400",
        &["bad-limit"],
        "no limit or rate of transfers can be so",
        "1 to 64; 262144 (256 KiB) to 1 TiB a second, or null; to stop transfers, `ringwork handoff \
         pause`",
    ),
    (
        "400",
        &["bad-account"],
        "the name of a user or role, a password, a role or a permission is wrong",
        "`ringwork user --help` lists them",
    ),
    ("404", &["unknown-account"], "there is no such user, role, token or grant", "`ringwork user list`"),
    ("409", &["account-exists"], "there is a user, role or token of this name", "another name"),
    (
        "409",
        &["not-ready-to-close"],
        "`security.required` would part the nodes or lock everybody out",
        "as the `detail` says; see [security](security.md)",
    ),
    ("400", &["bad-setting"], "the setting cannot be so, or not for one node", "as the `detail` says"),
    (
        "404",
        &["unknown-setting"],
        "no such setting can be changed while nodes run",
        "`ringwork get` lists them",
    ),
    ("404", &["unknown-partition"], "the ring has no such partition", "`ringwork ring partitions`"),
    ("404", &["unknown-node"], "no member has this name or id", "`ringwork cluster status` lists them"),
    ("404", &["unknown-service"], "no such module runs", "`services` in `cluster status`"),
    ("409", &["not-a-member"], "it is no member, or no longer", "`ringwork cluster status` lists them"),
    ("409", &["removed"], "it was a member and was removed", "a fresh data directory"),
    (
        "409",
        &["other-release", "other-cluster"],
        "the two have no protocol in common, or one sent a message of a later release; a state of \
         another cluster",
        "the same release; a seed of the right cluster",
    ),
    (
        "409",
        &["too-many-joining"],
        "256 nodes wait to join already",
        "commit some of them, or let them leave",
    ),
    ("409", &["too-many-members"], "a cluster can have had 8192 members, removed ones included", "none"),
    (
        "409",
        &["already-a-member"],
        "it is in a cluster already",
        "nothing to do; to move it elsewhere let it leave first",
    ),
    (
        "409",
        &["name-taken"],
        "another member has its name",
        "`--name`, or `node.name`; for a lost node's place see [failures](failures.md)",
    ),
    (
        "409",
        &["different-ring-size"],
        "its ring, or `cluster.ring_size`, differs from the cluster's; or it is of the first release, \
         which reads powers of two only",
        "an empty data directory, and `cluster.ring_size` unset; the present release",
    ),
    (
        "409",
        &["node-holds-data"],
        "it would bring data of its own along",
        "a fresh data directory, or move its data by its routes",
    ),
    (
        "409",
        &["only-member"],
        "the last member cannot leave or be removed, nor the last valid one be marked down",
        "stop it",
    ),
    (
        "409",
        &["already-leaving"],
        "its leave was committed before",
        "wait, `ringwork wait settled`; if it does not come back `cluster force-remove`",
    ),
    (
        "409",
        &["still-joining"],
        "a node that only waits to join has no place to give",
        "`cluster leave` removes it",
    ),
    (
        "409",
        &["not-a-replacement"],
        "the successor holds partitions, or is to, or is leaving or down",
        "a node that waits to join, or a member without partitions",
    ),
    (
        "409",
        &["contradicts-staged"],
        "of two staged changes only one can be done",
        "`cluster clear`, then stage what is meant",
    ),
    (
        "409",
        &["not-the-holder"],
        "a partition is to be repaired that the asked node does not hold",
        "ask its holder, whom the `detail` names",
    ),
    (
        "409",
        &["feature-missing"],
        "a member cannot share settings, or did not say yet that it can",
        "upgrade or start it; see [settings](settings.md)",
    ),
    (
        "409",
        &["node-is-up"],
        "the node that decides (the asked one for `down`, the claimant for forced changes) does not \
         see it as down, or is that node itself",
        "wait some seconds; to be rid of it: `cluster leave`, `cluster replace`",
    ),
    (
        "409",
        &["joiner-is-down"],
        "a node that the commit would admit is down",
        "start it and commit again; or `cluster leave` it, and plan again",
    ),
    ("409", &["nothing-staged"], "there is nothing to plan or commit", "stage a change first"),
    ("409", &["no-plan"], "a commit does what a plan showed, and there is none", "`ringwork cluster plan`"),
    (
        "409",
        &["plan-changed"],
        "the cluster or what is staged has changed since",
        "`ringwork cluster plan` again, and look",
    ),
    ("409", &["no-claim"], "no node could be given the partitions", "as the `detail` says"),
    (
        "409",
        &["metadata-full"],
        "there is no room for another setting, bucket type or bucket with properties of its own",
        "reset the properties of buckets that need none any more (their room is free a moment later); \
         give properties to bucket types, not to buckets. A bucket whose `n_val` was ever smaller \
         keeps its name there, also when it is reset: see [kv](kv.md)",
    ),
    (
        "503",
        &["not-yet"],
        "too many bucket types wait until every member has them, or the node has just started again \
         under the same identity",
        "bring back the members that are away, or remove them; try again",
    ),
    (
        "503",
        &["overloaded"],
        "the worker pool or the ring manager is full, or a node that is to join is busy",
        "try again",
    ),
    (
        "400, 409",
        &["bad-request", "unreadable"],
        "a node in its own place; a name or an address that cannot be; nodes that do not understand \
         each other",
        "as the `detail` says",
    ),
    (
        "503",
        &["claimant-unreachable"],
        "only the claimant may do it, and it does not answer",
        "try again; if it is gone, `cluster down` it",
    ),
    (
        "503",
        &["seed-unreachable"],
        "nobody answers there, or a node that waits to be taken in itself",
        "the address, the port, the way to it; another seed",
    ),
    ("503", &["stopping"], "the node is about to end", "ask another"),
    ("503", &["store-failed"], "the state could not be made durable", "the node's log; the disk"),
    (
        "504",
        &["deadline"],
        "no answer in time: it may have been done",
        "`ringwork cluster status`, then again",
    ),
];
