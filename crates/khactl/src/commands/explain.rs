//! `khactl explain`: prints an entry of the error reference. It needs no agent.

use khactl_errors::codes;
use serde_json::json;

use crate::failure::{self, Failure};
use crate::output::Output;

pub(super) fn run(given: &str, output: Output) -> Result<(), Failure> {
    // Messages print the code in parentheses, which are easily copied with it.
    let upper = given.trim_matches(['(', ')', ' ']).to_ascii_uppercase();
    let code = format!("KHA{:0>4}", upper.strip_prefix("KHA").unwrap_or(&upper));
    let entry = codes::entries().find(|entry| entry.code == code).ok_or_else(|| {
        failure::usage(format!(
            "{given:?} is not an error code of this khactl: codes look like {}, and those of a newer khad need a khactl as new",
            codes::RECOVER_HAS_QUORUM
        ))
    })?;
    let [meaning, advice] = [entry.meaning, entry.advice].map(codes::plain_links);
    output.show(
        &json!({"code": code, "meaning": meaning, "advice": advice}),
        || format!("{code}: {meaning}\n  try: {advice}"),
    )
}
