//! `maxUnavailable`: a number of nodes, or a percentage of them.

use serde::{Serialize, Serializer};

use super::fields::{Refusal, Scalar};
use super::form::{Form, parsed};
use super::scalars;
use super::section::Shape;

/// How many nodes may be drained at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaxUnavailable {
    Count(u16),
    Percent(u16),
}

impl MaxUnavailable {
    /// A percentage is rounded down, but never to 0, which would stop every rollout.
    pub(super) fn of(self, nodes: impl FnOnce() -> usize) -> u16 {
        match self {
            Self::Count(count) => count,
            Self::Percent(percent) => {
                let share = nodes() * usize::from(percent) / 100;
                u16::try_from(share).unwrap_or(u16::MAX).max(1)
            }
        }
    }

    pub(super) fn form() -> Form<Self> {
        let shape = Shape::Schema(
            r#"{"type": ["integer", "string"], "minimum": 1, "maximum": 1000,
                "pattern": "^([1-9][0-9]?|100)%$", "examples": [2, "25%"]}"#,
        );
        parsed(shape, Self::read)
    }

    fn read(scalar: Scalar<'_>) -> Result<Self, Refusal> {
        let limit = match scalar.text.strip_suffix('%').map(str::trim_ascii_end) {
            Some(text) => scalars::number("a percentage", 1_u16..=100)(Scalar { text, ..scalar })
                .map(Self::Percent),
            None => scalars::number("a node count", 1_u16..=1_000)(scalar).map(Self::Count),
        };
        limit.map_err(|refusal| Refusal {
            advice: "Write a node count from 1 to 1000, or a percentage such as 25%.".to_owned(),
            ..refusal
        })
    }
}

impl Serialize for MaxUnavailable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Count(count) => serializer.serialize_u16(*count),
            Self::Percent(percent) => serializer.serialize_str(&format!("{percent}%")),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::ClusterSpec;
    use crate::spec::registries::tests::{assert_refused, parse};

    #[test]
    fn a_percentage_counts_the_nodes_of_its_own_section() {
        let spec = parse("maxUnavailable: 25%, pools: {half: {maxUnavailable: '50%'}, few: {maxUnavailable: 1%}, plain: {}}").unwrap();
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
        let nodes = spec.nodes.as_ref().unwrap();
        for (pool, expected) in [
            (None, 4),
            (Some("plain"), 4),
            (Some("half"), 2),
            (Some("few"), 1),
        ] {
            let limit = nodes.max_unavailable_for(pool, |of| if of.is_some() { 5 } else { 19 });
            assert_eq!(limit, expected, "{pool:?}");
        }
    }

    #[test]
    fn an_unusable_percentage_is_refused() {
        for text in ["0%", "101%", "2.5%", "%"] {
            assert_refused(&format!("maxUnavailable: '{text}'"), "maxUnavailable");
        }
    }
}
