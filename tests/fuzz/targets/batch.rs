//! Fuzzes the readers of record batches.

#![no_main]

#[path = "../../../broker/wire/tests/fuzz/batch.rs"]
mod batch;

libfuzzer_sys::fuzz_target!(|data: &[u8]| batch::check(data));
