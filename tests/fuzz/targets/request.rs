//! Fuzzes the request guard and the decoder behind it.

#![no_main]

#[path = "../../../broker/wire/tests/common/mod.rs"]
mod common;
#[path = "../../../broker/wire/tests/fuzz/request.rs"]
mod request;

libfuzzer_sys::fuzz_target!(|data: &[u8]| request::check(data));
