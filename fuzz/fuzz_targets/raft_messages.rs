//! The reader of Raft's messages.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringwork_entity::fuzzing::raft_messages(data));
