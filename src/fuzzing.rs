//! Parsers of this crate that are not public, for the targets in `fuzz/`. Nothing else uses them.

use crate::services::kv::{self, riak};
use ringwork_node::front::read_requests_in_pieces;
use ringwork_node::security;

/// Reads the requests of a connection whose bytes come in pieces of this size.
pub fn read_requests(bytes: &[u8], piece: usize) {
    read_requests_in_pieces(bytes, piece);
}

/// Reads a path of Riak's routes.
pub fn read_path(path: &str) {
    riak::read_path(path);
}

/// Reads the header `Authorization`.
pub fn read_login(header: &[u8]) {
    security::read_login_only(header);
}

/// Reads a request of Riak's protocol buffers.
pub fn read_protobuf(code: u8, message: &[u8]) {
    kv::read_protobuf(code, message);
}

/// Reads a MapReduce job that is an Erlang term.
pub fn read_erlang(bytes: &[u8]) {
    ringwork_kv_service::read_erlang(bytes);
}
