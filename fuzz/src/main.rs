//! libFuzzer's entry point. `KHACTL_FUZZ_TARGET` selects the parser, and its samples are added to `KHACTL_FUZZ_CORPUS`.
#![no_main]

use std::sync::LazyLock;

use khactl_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name =
        std::env::var("KHACTL_FUZZ_TARGET").expect("scripts/suites/fuzz sets KHACTL_FUZZ_TARGET");
    let found = TARGETS.iter().find(|target| target.name == name);
    found.expect("a target that scripts/suites/fuzz lists")
});

fn write_samples() {
    let corpus =
        std::env::var("KHACTL_FUZZ_CORPUS").expect("scripts/suites/fuzz sets KHACTL_FUZZ_CORPUS");
    for (number, sample) in (TARGET.samples)().iter().enumerate() {
        std::fs::write(format!("{corpus}/sample-{number}"), sample).expect("a writable corpus");
    }
}

libfuzzer_sys::fuzz_target!(init: write_samples(), |input: &[u8]| {
    (TARGET.run)(input);
});
