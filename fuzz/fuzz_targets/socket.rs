//! The frames and messages of a visitor's socket.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringwork_entity::fuzzing::socket(data));
