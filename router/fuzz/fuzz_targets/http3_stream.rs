#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    router::wire::http3::fuzz::stream(data);
});
