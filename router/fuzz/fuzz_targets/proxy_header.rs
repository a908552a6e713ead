#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| router::proxy_protocol::fuzz(data));
