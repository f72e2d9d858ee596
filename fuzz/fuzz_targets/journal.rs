//! The reader of the store's journals.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringwork_store::engine::fuzz_journal(data));
