//! The reader of a stored Raft log.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringwork_entity::fuzzing::raft_log(data));
