#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    router::wire::hpack::fuzz(data);
});
