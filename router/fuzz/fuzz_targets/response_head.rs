#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| router::wire::http1::fuzz::response_head(data));
