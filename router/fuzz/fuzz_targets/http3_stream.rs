#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    router::http3::fuzz::stream(data);
});
