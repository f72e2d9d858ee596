//! The messages of Riak's protocol buffers, by their documented field numbers. Messages with the same fields share a
//! type. A field that Riak's clients require in an answer is `required`, so that it is always sent.

use bytes::Bytes;

macro_rules! messages {
    ($($name:ident { $($tag:tt $field:ident: $type:ty = ($($how:tt)*),)* })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct $name {
            $(#[prost($($how)*, tag = $tag)] pub(super) $field: $type,)*
        }
    )*};
}

messages! {
    ErrorAnswer {
        1 text: Bytes = (bytes = "bytes", required),
        2 code: u32 = (uint32, required),
    }
    ServerInfo {
        1 node: Bytes = (bytes = "bytes", required),
        2 version: Bytes = (bytes = "bytes", required),
    }
    ClientId {
        1 id: Bytes = (bytes = "bytes", required),
    }
    Login {
        1 user: Bytes = (bytes = "bytes", required),
        2 password: Bytes = (bytes = "bytes", required),
    }
    Pair {
        1 key: Bytes = (bytes = "bytes", required),
        2 value: Option<Bytes> = (bytes = "bytes", optional),
    }
    Link {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 tag: Bytes = (bytes = "bytes", required),
    }
    Content {
        1 value: Bytes = (bytes = "bytes", required),
        2 content_type: Option<Bytes> = (bytes = "bytes", optional),
        3 charset: Option<Bytes> = (bytes = "bytes", optional),
        4 content_encoding: Option<Bytes> = (bytes = "bytes", optional),
        5 vtag: Option<Bytes> = (bytes = "bytes", optional),
        6 links: Vec<Link> = (message, repeated),
        7 modified_s: Option<u32> = (uint32, optional),
        8 modified_us: Option<u32> = (uint32, optional),
        9 metadata: Vec<Pair> = (message, repeated),
        10 indexes: Vec<Pair> = (message, repeated),
        11 deleted: Option<bool> = (bool, optional),
    }
    Get {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 r: Option<u32> = (uint32, optional),
        4 pr: Option<u32> = (uint32, optional),
        5 basic_quorum: Option<bool> = (bool, optional),
        6 notfound_ok: Option<bool> = (bool, optional),
        7 if_modified: Option<Bytes> = (bytes = "bytes", optional),
        8 head: Option<bool> = (bool, optional),
        9 deleted_vclock: Option<bool> = (bool, optional),
        10 timeout: Option<u32> = (uint32, optional),
        11 sloppy_quorum: Option<bool> = (bool, optional),
        12 n_val: Option<u32> = (uint32, optional),
        13 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
        14 node_confirms: Option<u32> = (uint32, optional),
    }
    GetAnswer {
        1 contents: Vec<Content> = (message, repeated),
        2 vclock: Option<Bytes> = (bytes = "bytes", optional),
        3 unchanged: Option<bool> = (bool, optional),
    }
    Put {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Option<Bytes> = (bytes = "bytes", optional),
        3 vclock: Option<Bytes> = (bytes = "bytes", optional),
        4 content: Option<Content> = (message, optional),
        5 w: Option<u32> = (uint32, optional),
        6 dw: Option<u32> = (uint32, optional),
        7 return_body: Option<bool> = (bool, optional),
        8 pw: Option<u32> = (uint32, optional),
        9 if_not_modified: Option<bool> = (bool, optional),
        10 if_none_match: Option<bool> = (bool, optional),
        11 return_head: Option<bool> = (bool, optional),
        12 timeout: Option<u32> = (uint32, optional),
        13 asis: Option<bool> = (bool, optional),
        14 sloppy_quorum: Option<bool> = (bool, optional),
        15 n_val: Option<u32> = (uint32, optional),
        16 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
        17 node_confirms: Option<u32> = (uint32, optional),
        18 sync_on_write: Option<Bytes> = (bytes = "bytes", optional),
    }
    PutAnswer {
        1 contents: Vec<Content> = (message, repeated),
        2 vclock: Option<Bytes> = (bytes = "bytes", optional),
        3 key: Option<Bytes> = (bytes = "bytes", optional),
    }
    Delete {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 rw: Option<u32> = (uint32, optional),
        4 vclock: Option<Bytes> = (bytes = "bytes", optional),
        5 r: Option<u32> = (uint32, optional),
        6 w: Option<u32> = (uint32, optional),
        7 pr: Option<u32> = (uint32, optional),
        8 pw: Option<u32> = (uint32, optional),
        9 dw: Option<u32> = (uint32, optional),
        10 timeout: Option<u32> = (uint32, optional),
        11 sloppy_quorum: Option<bool> = (bool, optional),
        12 n_val: Option<u32> = (uint32, optional),
        13 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    GetPreflist {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    Replica {
        1 partition: i64 = (int64, required),
        2 node: Bytes = (bytes = "bytes", required),
        3 primary: bool = (bool, required),
    }
    Preflist {
        1 replicas: Vec<Replica> = (message, repeated),
    }
    ListBuckets {
        1 timeout: Option<u32> = (uint32, optional),
        2 stream: Option<bool> = (bool, optional),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    ListKeys {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 timeout: Option<u32> = (uint32, optional),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    Names {
        1 names: Vec<Bytes> = (bytes = "bytes", repeated),
        2 done: Option<bool> = (bool, optional),
    }
    Query {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 index: Bytes = (bytes = "bytes", required),
        3 kind: i32 = (int32, required),
        4 term: Option<Bytes> = (bytes = "bytes", optional),
        5 first: Option<Bytes> = (bytes = "bytes", optional),
        6 last: Option<Bytes> = (bytes = "bytes", optional),
        7 return_terms: Option<bool> = (bool, optional),
        8 stream: Option<bool> = (bool, optional),
        9 max_results: Option<u32> = (uint32, optional),
        10 continuation: Option<Bytes> = (bytes = "bytes", optional),
        11 timeout: Option<u32> = (uint32, optional),
        12 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
        13 term_regex: Option<Bytes> = (bytes = "bytes", optional),
        14 pagination_sort: Option<bool> = (bool, optional),
        15 cover_context: Option<Bytes> = (bytes = "bytes", optional),
        16 return_body: Option<bool> = (bool, optional),
    }
    QueryAnswer {
        1 keys: Vec<Bytes> = (bytes = "bytes", repeated),
        2 results: Vec<Pair> = (message, repeated),
        3 continuation: Option<Bytes> = (bytes = "bytes", optional),
        4 done: Option<bool> = (bool, optional),
    }
    Job {
        1 request: Bytes = (bytes = "bytes", required),
        2 content_type: Bytes = (bytes = "bytes", required),
    }
    JobAnswer {
        1 phase: Option<u32> = (uint32, optional),
        2 response: Option<Bytes> = (bytes = "bytes", optional),
        3 done: Option<bool> = (bool, optional),
    }
    Bucket {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    SetBucket {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 props: Option<Props> = (message, optional),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
    }
    BucketType {
        1 name: Bytes = (bytes = "bytes", required),
        2 props: Option<Props> = (message, optional),
    }
    PropsAnswer {
        1 props: Option<Props> = (message, optional),
    }
    ModFun {
        1 module: Bytes = (bytes = "bytes", required),
        2 function: Bytes = (bytes = "bytes", required),
    }
    Hook {
        1 modfun: Option<ModFun> = (message, optional),
        2 name: Option<Bytes> = (bytes = "bytes", optional),
    }
    Props {
        1 n_val: Option<u32> = (uint32, optional),
        2 allow_mult: Option<bool> = (bool, optional),
        3 last_write_wins: Option<bool> = (bool, optional),
        4 precommit: Vec<Hook> = (message, repeated),
        5 has_precommit: Option<bool> = (bool, optional),
        6 postcommit: Vec<Hook> = (message, repeated),
        7 has_postcommit: Option<bool> = (bool, optional),
        8 chash_keyfun: Option<ModFun> = (message, optional),
        9 linkfun: Option<ModFun> = (message, optional),
        10 old_vclock: Option<u32> = (uint32, optional),
        11 young_vclock: Option<u32> = (uint32, optional),
        12 big_vclock: Option<u32> = (uint32, optional),
        13 small_vclock: Option<u32> = (uint32, optional),
        14 pr: Option<u32> = (uint32, optional),
        15 r: Option<u32> = (uint32, optional),
        16 w: Option<u32> = (uint32, optional),
        17 pw: Option<u32> = (uint32, optional),
        18 dw: Option<u32> = (uint32, optional),
        19 rw: Option<u32> = (uint32, optional),
        20 basic_quorum: Option<bool> = (bool, optional),
        21 notfound_ok: Option<bool> = (bool, optional),
        22 backend: Option<Bytes> = (bytes = "bytes", optional),
        23 search: Option<bool> = (bool, optional),
        24 repl: Option<i32> = (int32, optional),
        25 search_index: Option<Bytes> = (bytes = "bytes", optional),
        26 datatype: Option<Bytes> = (bytes = "bytes", optional),
        27 consistent: Option<bool> = (bool, optional),
        28 write_once: Option<bool> = (bool, optional),
        29 hll_precision: Option<u32> = (uint32, optional),
    }
    AddToCounter {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 amount: i64 = (sint64, required),
        4 w: Option<u32> = (uint32, optional),
        5 dw: Option<u32> = (uint32, optional),
        6 pw: Option<u32> = (uint32, optional),
        7 return_value: Option<bool> = (bool, optional),
        8 node_confirms: Option<u32> = (uint32, optional),
    }
    GetCounter {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 r: Option<u32> = (uint32, optional),
        4 pr: Option<u32> = (uint32, optional),
        5 basic_quorum: Option<bool> = (bool, optional),
        6 notfound_ok: Option<bool> = (bool, optional),
        7 node_confirms: Option<u32> = (uint32, optional),
    }
    Amount {
        1 amount: Option<i64> = (sint64, optional),
    }
    Field {
        1 name: Bytes = (bytes = "bytes", required),
        2 kind: i32 = (int32, required),
    }
    Entry {
        1 field: Option<Field> = (message, optional),
        2 counter: Option<i64> = (sint64, optional),
        3 set: Vec<Bytes> = (bytes = "bytes", repeated),
        4 register: Option<Bytes> = (bytes = "bytes", optional),
        5 flag: Option<bool> = (bool, optional),
        6 map: Vec<Entry> = (message, repeated),
    }
    TypedValue {
        1 counter: Option<i64> = (sint64, optional),
        2 set: Vec<Bytes> = (bytes = "bytes", repeated),
        3 map: Vec<Entry> = (message, repeated),
        4 hll: Option<u64> = (uint64, optional),
        5 gset: Vec<Bytes> = (bytes = "bytes", repeated),
    }
    Fetch {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Bytes = (bytes = "bytes", required),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
        4 r: Option<u32> = (uint32, optional),
        5 pr: Option<u32> = (uint32, optional),
        6 basic_quorum: Option<bool> = (bool, optional),
        7 notfound_ok: Option<bool> = (bool, optional),
        8 timeout: Option<u32> = (uint32, optional),
        9 sloppy_quorum: Option<bool> = (bool, optional),
        10 n_val: Option<u32> = (uint32, optional),
        11 include_context: Option<bool> = (bool, optional),
        12 node_confirms: Option<u32> = (uint32, optional),
    }
    FetchAnswer {
        1 context: Option<Bytes> = (bytes = "bytes", optional),
        2 datatype: i32 = (int32, required),
        3 value: Option<TypedValue> = (message, optional),
    }
    Members {
        1 add: Vec<Bytes> = (bytes = "bytes", repeated),
        2 remove: Vec<Bytes> = (bytes = "bytes", repeated),
    }
    FieldUpdate {
        1 field: Option<Field> = (message, optional),
        2 counter: Option<Amount> = (message, optional),
        3 set: Option<Members> = (message, optional),
        4 register: Option<Bytes> = (bytes = "bytes", optional),
        5 flag: Option<i32> = (int32, optional),
        6 map: Option<Fields> = (message, optional),
    }
    Fields {
        1 remove: Vec<Field> = (message, repeated),
        2 update: Vec<FieldUpdate> = (message, repeated),
    }
    Operation {
        1 counter: Option<Amount> = (message, optional),
        2 set: Option<Members> = (message, optional),
        3 map: Option<Fields> = (message, optional),
        4 hll: Option<Members> = (message, optional),
        5 gset: Option<Members> = (message, optional),
    }
    Update {
        1 bucket: Bytes = (bytes = "bytes", required),
        2 key: Option<Bytes> = (bytes = "bytes", optional),
        3 bucket_type: Option<Bytes> = (bytes = "bytes", optional),
        4 context: Option<Bytes> = (bytes = "bytes", optional),
        5 operation: Option<Operation> = (message, optional),
        6 w: Option<u32> = (uint32, optional),
        7 dw: Option<u32> = (uint32, optional),
        8 pw: Option<u32> = (uint32, optional),
        9 return_body: Option<bool> = (bool, optional),
        10 timeout: Option<u32> = (uint32, optional),
        11 sloppy_quorum: Option<bool> = (bool, optional),
        12 n_val: Option<u32> = (uint32, optional),
        13 include_context: Option<bool> = (bool, optional),
        14 node_confirms: Option<u32> = (uint32, optional),
    }
    UpdateAnswer {
        1 key: Option<Bytes> = (bytes = "bytes", optional),
        2 context: Option<Bytes> = (bytes = "bytes", optional),
        3 counter: Option<i64> = (sint64, optional),
        4 set: Vec<Bytes> = (bytes = "bytes", repeated),
        5 map: Vec<Entry> = (message, repeated),
        6 hll: Option<u64> = (uint64, optional),
        7 gset: Vec<Bytes> = (bytes = "bytes", repeated),
    }
    Search {
        1 query: Bytes = (bytes = "bytes", required),
        2 index: Bytes = (bytes = "bytes", required),
        3 rows: Option<u32> = (uint32, optional),
        4 start: Option<u32> = (uint32, optional),
        5 sort: Option<Bytes> = (bytes = "bytes", optional),
        6 filter: Option<Bytes> = (bytes = "bytes", optional),
        7 default_field: Option<Bytes> = (bytes = "bytes", optional),
        8 operator: Option<Bytes> = (bytes = "bytes", optional),
        9 fields: Vec<Bytes> = (bytes = "bytes", repeated),
        10 presort: Option<Bytes> = (bytes = "bytes", optional),
    }
    Document {
        1 fields: Vec<Pair> = (message, repeated),
    }
    SearchAnswer {
        1 documents: Vec<Document> = (message, repeated),
        2 best_score: Option<f32> = (float, optional),
        3 total: Option<u32> = (uint32, optional),
    }
    Named {
        1 name: Option<Bytes> = (bytes = "bytes", optional),
    }
    Index {
        1 name: Bytes = (bytes = "bytes", required),
        2 schema: Option<Bytes> = (bytes = "bytes", optional),
        3 n_val: Option<u32> = (uint32, optional),
    }
    Indexes {
        1 indexes: Vec<Index> = (message, repeated),
    }
    PutIndex {
        1 index: Option<Index> = (message, optional),
        2 timeout: Option<u32> = (uint32, optional),
    }
    Schema {
        1 name: Bytes = (bytes = "bytes", required),
        2 content: Option<Bytes> = (bytes = "bytes", optional),
    }
    OneSchema {
        1 schema: Option<Schema> = (message, optional),
    }
}
