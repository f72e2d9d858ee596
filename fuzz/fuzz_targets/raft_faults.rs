//! Raft under the faults that the input chooses.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringwork_entity::fuzzing::raft_faults(data));
