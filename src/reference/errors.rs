//! The text of the page of errors: for each problem code its status, when it is sent, and what to do about it. A test
//! compares it with the codes in the sources.

/// A row of the page: status, codes, when, what to do.
pub(super) type Row = (&'static str, &'static [&'static str], &'static str, &'static str);

/// Answers to requests of any kind.
pub(super) const REQUESTS: &[Row] = &[
    (
        "400, 414, 431",
        &["unreadable-request"],
        "not an HTTP/1.1 request, such as TLS, or HTTP/2 outside `/solr/`; an invalid `Host`, `Content-Length` or \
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
    ("400", &["bad-call"], "a key or item is invalid for a custom module; `detail` says why", ""),
    (
        "401",
        &["login-needed", "wrong-login"],
        "the cluster requires a login, and it is missing or wrong; see [users](users.md)",
        "",
    ),
    ("403", &["not-permitted"], "the user lacks the permission named in `detail`", ""),
    ("426", &["https-needed"], "the cluster takes encrypted connections only", ""),
    (
        "401",
        &["token-needed", "wrong-token"],
        "the JWT of a [visitor](visitors.md) is missing or refused",
        "",
    ),
    (
        "503",
        &["token-unchecked"],
        "the token has an unknown key, and the identity provider does not answer",
        "",
    ),
    (
        "429",
        &["too-many-requests", "too-many-keys"],
        "a visitor has reached a [limit](visitors.md#limits)",
        "",
    ),
    (
        "400",
        &["bad-message"],
        "a [WebSocket message](browsers.md#the-protocol) is invalid, or exceeds a limit",
        "",
    ),
    ("429", &["too-many-logins"], "too many [logins](users.md) have failed within a minute", ""),
    ("500", &["failed"], "an internal operation failed, such as getting random bytes", ""),
    (
        "500",
        &["unreadable-reply"],
        "the write was done, but a node with another version of the program has replied with another type",
        "",
    ),
    ("403", &["foreign-origin"], "a cross-origin write from a page that CORS does not allow", ""),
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
        "empty, truncated, compressed, not UTF-8, not a JSON object, an unknown or missing field",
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
        "a bucket type property is invalid (`props` has Riak's error for each); the name is invalid or \
         reserved",
        "",
    ),
    (
        "400",
        &["bad-search", "bad-document", "bad-index"],
        "a query, query parameter, document, index or schema is invalid; `detail` says which",
        "",
    ),
    ("404", &["unknown-index", "unknown-schema"], "there is no such search index or schema", ""),
    (
        "409",
        &["document-exists", "version-conflict", "index-in-use", "schema-in-use"],
        "`overwrite=false` was sent, and there is a document with this id; a document has another \
         `_version_`; a bucket uses the index, or an \
         index the schema",
        "",
    ),
    (
        "503",
        &["search-too-slow"],
        "the search was stopped at `timeAllowed`, or at `http.request_timeout`; narrow it down",
        "",
    ),
    (
        "503",
        &["file-not-read"],
        "a file for `update/extract` was not read within the timeout, or `pdftotext` could not run",
        "",
    ),
    ("404", &["no-such-route"], "no such path", ""),
    ("501", &["switched-off"], "the module of this path is switched off on this node", ""),
    ("404", &["unknown-bucket-type"], "there is no such bucket type", ""),
    (
        "409",
        &["bucket-type-active", "bucket-type-not-ready"],
        "the type is active and cannot be created again; not every member has the type yet",
        "",
    ),
    ("405", &["method-not-allowed"], "the path exists but does not support the method", ""),
    (
        "408",
        &["body-timeout"],
        "the body did not arrive within `http.request_timeout`; a body above 64 KiB gets an extra second \
         per 256 KiB received. Nothing was written",
        "",
    ),
    ("409", &["declined"], "an entity has returned the `error`, or a custom module has declined a write", ""),
    ("409", &["behind"], "an entity no longer has the events after this id", "read its state again"),
    ("409", &["has-entities"], "the target of a restore already has entities", "restore into a new cluster"),
    (
        "409",
        &["archive-gap"],
        "the Raft logs no longer have what an archive needs",
        "`backup --follow` takes a full backup",
    ),
    ("409", &["taken-over"], "a later `restore` writes to this standby, or has finished it", "run only one"),
    ("409", &["other-value"], "another writer was first, in a custom module", "read, and decide again"),
    (
        "409",
        &["idempotency-key-reused"],
        "the key, or the id derived from it, was used with different content",
        "",
    ),
    ("409", &["deleted"], "the log is deleted up to an id above this message's", ""),
    ("413", &["too-large"], "the body exceeds `http.body_bytes_max`, or the text `chat.text_bytes_max`", ""),
    ("415", &["not-json"], "the content type is not `application/json`", ""),
    (
        "503",
        &["overloaded"],
        "a queue is full: HTTP requests, a vnode, storage or the worker pool. Nothing was written",
        "",
    ),
    (
        "503",
        &["restoring"],
        "the cluster waits for a restore, or is being restored. Nothing was written",
        "[run the restore](disaster-recovery.md#restore-a-lost-cluster), or run it again if it was interrupted",
    ),
    (
        "503",
        &["starting"],
        "the node has not yet heard from the other members (3 s at most) and would treat them all as down. \
         Nothing was written; `/ping`, `/metrics`, `/health/…` and `/admin/…` are served",
        "if it lasts, the node [waits for the security settings](security.md#logins-at-a-node-that-has-just-started)",
    ),
    (
        "503",
        &["quarantined"],
        "the same call has crashed or blocked a node, or several calls of its method have. Nothing was written",
        "correct the program, and [release it](quarantine.md)",
    ),
    ("503", &["stopping"], "the node is shutting down. Nothing was written", ""),
    (
        "503",
        &["unavailable"],
        "too few replicas are available: a vnode is waiting to restart after panics, its store is \
         unreadable, the module failed, or there is no connection; or the node is waiting to join a \
         cluster, or has just resumed after being suspended. Nothing was written",
        "",
    ),
    (
        "503",
        &["expired"],
        "the deadline passed before a replica started on the request. Nothing was written",
        "",
    ),
    (
        "503",
        &["uncovered"],
        "a listing would be incomplete: no complete replica is reachable for the partitions named in \
         `detail`",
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
        "fewer replicas are reachable than r, w, dw, pr or pw require",
        "",
    ),
    (
        "504",
        &["unknown"],
        "the deadline passed, or replicas failed with fewer than w acknowledgements: a write may \
         still appear. Retry with the same key; simply repeat a read",
        "",
    ),
    ("404", &["unknown-run"], "the key has no run of a workflow with this name; it may have ended", ""),
    ("404", &["not-failing"], "no failing timer, message or effect has this id", ""),
    ("404", &["not-quarantined"], "no call with this id is in quarantine", ""),
    ("404", &["no-such-module"], "the node does not run the module of this route", ""),
    (
        "409",
        &["readable-elsewhere"],
        "the entries to remove are unreadable only at a minority of their replicas",
        "",
    ),
];

/// Errors for cluster changes. Nothing was changed, except possibly after `deadline`.
pub(super) const CHANGES: &[Row] = &[
    (
        "404",
        &["unknown-link"],
        "there is no link or stream with this name",
        "see `ringwork replication status`",
    ),
    (
        "409",
        &["link-refused"],
        "a link cannot reach its target, does not fit it, or has expired. Definitions may have been copied",
        "the detail says what to do",
    ),
    ("409", &["not-the-claimant"], "the claimant changed during the request", "try again"),
    (
        "400",
        &["seed-is-self"],
        "the seed is the joining node itself",
        "name another member; `--node` selects the joining node",
    ),
    (
        "400",
        &["not-a-cluster-port"],
        "the address is not a cluster port; it may be an HTTP port",
        "use the member's `cluster.address` (8099), not its `http.address` (8098)",
    ),
    (
        "400",
        &["bad-location"],
        "the location name is invalid",
        "up to 256 bytes, without control characters or spaces at the ends; `node.location` takes up \
         to 64 characters",
    ),
    (
        "400",
        &["bad-limit"],
        "the transfer limit or rate is out of range",
        "1 to 64; 262144 (256 KiB) to 1 TiB a second, or null; to stop transfers, `ringwork handoff \
         pause`",
    ),
    (
        "400",
        &["bad-account"],
        "the name of a user or role, a password, a role, a permission, an expiry or a certificate is wrong",
        "`ringwork user --help` lists them",
    ),
    ("404", &["unknown-account"], "there is no such user, role, token or grant", "`ringwork user list`"),
    ("409", &["account-exists"], "a user, role or token with this name already exists", "another name"),
    (
        "409",
        &["not-ready-to-close"],
        "`security.required` would disconnect nodes or lock out all users",
        "as the `detail` says; see [security](security.md)",
    ),
    (
        "400",
        &["bad-setting"],
        "the value is invalid, or the setting cannot be set per node",
        "as the `detail` says",
    ),
    (
        "404",
        &["unknown-setting"],
        "no such setting can be changed while nodes run",
        "`ringwork get` lists them",
    ),
    ("404", &["unknown-partition"], "the ring has no such partition", "`ringwork ring partitions`"),
    ("404", &["unknown-node"], "no member has this name or id", "`ringwork cluster status` lists them"),
    ("404", &["unknown-service"], "no such module runs", "`services` in `cluster status`"),
    ("409", &["not-a-member"], "the node is not a member", "`ringwork cluster status` lists them"),
    ("409", &["removed"], "the node was removed from the cluster", "start it with an empty data directory"),
    (
        "409",
        &["other-release", "other-cluster"],
        "the two nodes have no protocol in common, or one sent a message of a later release; the state, \
         or the Rust client, belongs to another cluster",
        "run the same release; use an address of the right cluster",
    ),
    (
        "409",
        &["too-many-joining"],
        "256 nodes are already waiting to join",
        "commit some of them, or let them leave",
    ),
    (
        "409",
        &["too-many-members"],
        "the cluster has reached its limit of 8192 members, including removed ones",
        "none",
    ),
    (
        "409",
        &["already-a-member"],
        "the node is already in a cluster",
        "nothing to do; to move it elsewhere let it leave first",
    ),
    (
        "409",
        &["name-taken"],
        "another member has the same name",
        "change `--name` or `node.name`; to replace a lost node, see [failures](failures.md)",
    ),
    (
        "409",
        &["different-ring-size"],
        "the node's ring, or `cluster.ring_size`, differs from the cluster's; or it runs the first release, \
         which supports only powers of two",
        "use an empty data directory and leave `cluster.ring_size` unset; upgrade the node",
    ),
    (
        "409",
        &["node-holds-data"],
        "the joining node already has data",
        "use an empty data directory, or copy its data through the HTTP API",
    ),
    (
        "409",
        &["only-member"],
        "the last member cannot leave or be removed, nor the last valid one be marked down",
        "stop it",
    ),
    (
        "409",
        &["excluded"],
        "the name of the joining node is in `cluster.excluded`",
        "name it in `ringwork cluster keep`, or stop it",
    ),
    (
        "409",
        &["already-leaving"],
        "the member is already leaving",
        "run `ringwork wait settled`; if the member does not come back, use `cluster force-remove`",
    ),
    (
        "409",
        &["still-joining"],
        "a node that is still waiting to join cannot be replaced",
        "`cluster leave` removes it",
    ),
    (
        "409",
        &["not-a-replacement"],
        "the replacement holds or is assigned partitions, or is leaving or down",
        "choose a node that is waiting to join, or a member without partitions",
    ),
    (
        "409",
        &["contradicts-staged"],
        "two staged changes conflict",
        "`cluster clear`, then stage the intended change",
    ),
    (
        "409",
        &["not-the-holder"],
        "the node does not hold the partition to repair",
        "send the request to the holder named in `detail`",
    ),
    (
        "409",
        &["feature-missing"],
        "a member does not support shared settings, or has not yet reported that it does",
        "upgrade or start it; see [settings](settings.md)",
    ),
    (
        "409",
        &["node-is-up"],
        "the deciding node (the one that receives `down`, the claimant for forced changes) does not see the \
         member as down, or is that member",
        "wait a few seconds; to remove a running member, use `cluster leave` or `cluster replace`",
    ),
    (
        "409",
        &["joiner-is-down"],
        "a node that the commit would admit is down",
        "start it and commit again; or `cluster leave` it, and plan again",
    ),
    (
        "409",
        &["no-room"],
        "the plan would give a node more data than its disk can take",
        "add a node to the plan, enlarge the disks, or delete data",
    ),
    (
        "409",
        &["nothing-to-cancel"],
        "no committed change is under way",
        "`cluster clear` drops staged changes",
    ),
    (
        "409",
        &["still-excluded"],
        "the automation would let the same members leave again",
        "`cluster keep` with all members",
    ),
    (
        "409",
        &["incompatible-node"],
        "a node lacks a module, an entity or a feature of the cluster, or has a lower `quorum.n_val`",
        "start it with the program and the settings of the members; the message names the difference",
    ),
    (
        "409",
        &["still-rebuilding"],
        "`accept-loss` was run while a node still collects what is left of its data",
        "start all members, and try again",
    ),
    ("409", &["nothing-staged"], "there is nothing to plan or commit", "stage a change first"),
    ("409", &["no-plan"], "there is no plan to commit", "`ringwork cluster plan`"),
    (
        "409",
        &["plan-changed"],
        "the cluster or the staged changes have changed since the plan was made",
        "run `ringwork cluster plan` again and review it",
    ),
    ("409", &["no-claim"], "no node could be given the partitions", "as the `detail` says"),
    (
        "409",
        &["metadata-full"],
        "there is no room for another setting, bucket type or bucket with properties of its own",
        "reset the properties of buckets that no longer need them (the space is freed shortly after); set \
         properties on bucket types instead of buckets. A bucket whose `n_val` was ever smaller keeps its \
         entry even after a reset: see [kv](kv.md)",
    ),
    (
        "503",
        &["not-yet"],
        "too many bucket types have yet to reach every member, or the node has just restarted under the \
         same identity",
        "restart or remove unreachable members; try again",
    ),
    (
        "503",
        &["overloaded"],
        "the worker pool or the ring manager is full, or a joining node is busy",
        "try again",
    ),
    (
        "400, 409",
        &["bad-request", "unreadable"],
        "a node would replace itself; a name or address is invalid; the nodes are incompatible",
        "as the `detail` says",
    ),
    (
        "503",
        &["claimant-unreachable"],
        "the change needs the claimant, which does not respond",
        "try again; if it is gone, `cluster down` it",
    ),
    (
        "503",
        &["seed-unreachable"],
        "the seed does not respond, or is itself waiting to join",
        "check the address, port and network; try another seed",
    ),
    ("503", &["stopping"], "the node is shutting down", "ask another"),
    ("503", &["store-failed"], "the state could not be made durable", "check the node's log and disk"),
    (
        "504",
        &["deadline"],
        "the request timed out; the change may have been applied",
        "check `ringwork cluster status`, then retry",
    ),
];
