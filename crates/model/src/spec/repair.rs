//! `spec.repair`: whether and how often the leader repairs hosts and defragments etcd by itself.

use serde::{Serialize, Serializer};

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::scalars;

const INTERVAL_MAX_S: u32 = 24 * 3_600;
const UNITS: [(&str, u32); 3] = [("h", 3_600), ("m", 60), ("s", 1)];

/// `spec.repair`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct RepairSpec {
    /// Whether the leader rebuilds damaged hosts, defragments etcd and clears its alarms by itself. From feature level 3, also
    /// whether a node rebuilds containerd's damaged state.
    pub automatic: bool,
    /// The least time between two automatic repairs of the same data on one host, from 1s to 24h.
    #[serde(rename = "minInterval", serialize_with = "with_unit")]
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub min_interval_s: u32,
}

impl Default for RepairSpec {
    fn default() -> Self {
        Self {
            automatic: true,
            min_interval_s: 600,
        }
    }
}

impl RepairSpec {
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(super) fn with_unit<S: Serializer>(seconds: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    let whole = UNITS.iter().find(|(_, size)| seconds.is_multiple_of(*size));
    let (unit, size) = whole.unwrap_or(&UNITS[2]);
    serializer.collect_str(&format_args!("{}{unit}", seconds / size))
}

#[expect(
    clippy::ref_option,
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(super) fn optional_with_unit<S: Serializer>(
    seconds: &Option<u32>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match seconds {
        Some(0) => serializer.serialize_str("never"),
        Some(seconds) => with_unit(seconds, serializer),
        None => serializer.serialize_none(),
    }
}

pub(super) fn read(r: &mut Reader, spec: &Fields<'_>) -> RepairSpec {
    let repair = r.section(spec, "repair", &["automatic", "minInterval"]);
    let default = RepairSpec::default();
    RepairSpec {
        automatic: r.value(&repair, "automatic", default.automatic, scalars::flag),
        min_interval_s: r.value(&repair, "minInterval", default.min_interval_s, interval),
    }
}

pub(super) fn interval(scalar: Scalar<'_>) -> Result<u32, Refusal> {
    let advice =
        "Write whole numbers with the units h, m and s, from 1s to 24h, such as 10m or 1m30s.";
    let whole =
        super::units::duration_ms(scalar.text).filter(|ms| ms % 1_000 == 0 || *ms == u64::MAX);
    let seconds = whole.map(|ms| u32::try_from(ms / 1_000).unwrap_or(u32::MAX));
    match seconds {
        Some(seconds @ 1..=INTERVAL_MAX_S) => Ok(seconds),
        Some(_) => Err(Refusal::out_of_range(
            "the interval is out of range",
            advice,
        )),
        None => Err(Refusal::malformed("the value is not an interval", advice)),
    }
}
