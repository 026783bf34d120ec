//! Runs the fuzz target that the variable `FUZZ_TARGET` names, and measures its heap memory.

#![no_main]

use std::sync::LazyLock;

static NAME: LazyLock<String> = LazyLock::new(|| std::env::var("FUZZ_TARGET").unwrap_or_default());

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    match NAME.as_str() {
        "hpack" => _ = quorate_etcd::fuzz::hpack(input),
        "json" => _ = quorate_etcd::fuzz::json(input),
        name => {
            let target = quorate::fuzz::target(name).expect("FUZZ_TARGET names no target");
            target.check(input, |run| allocation_counter::measure(run).bytes_max);
        }
    }
});
