//! What a change of each field does in a running cluster, as the fields declare it.

use std::sync::LazyLock;

use super::ClusterSpec;
use super::reading::Document;
use super::section::{Field, Section};
use crate::component::ComponentName;

/// The effect of a change of a field, and of its subfields that declare none.
#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// It takes effect without a restart.
    Live,
    /// The control plane is not restarted, but the nodes whose configuration changes are drained.
    Drains,
    /// It is rolled out one host at a time, and can be rolled back. It restarts the components
    /// whose `extraArgs`, environment, files, leader election or admission configuration change.
    RolledOut,
    /// The same, but it restarts these components, if the result of the function changes.
    Restarts(&'static [ComponentName], fn(&ClusterSpec) -> bool),
    /// It is refused.
    Fixed(ChangeRefusal),
}

/// Why a field cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeRefusal {
    /// `KHA…`
    pub code: &'static str,
    pub reason: &'static str,
}

impl Change {
    /// The fields that declare an effect, by path. A section precedes its fields.
    pub fn declared() -> &'static [(String, Self)] {
        static ALL: LazyLock<Vec<(String, Change)>> =
            LazyLock::new(|| collect("", &Document::fields()));
        &ALL
    }

    /// The effect for a path such as `spec.vip.profile`, if the field or a section declares one.
    pub fn of(path: &str) -> Option<Self> {
        Self::declared().iter().rev().find_map(|(field, change)| {
            let rest = path.strip_prefix(field.as_str())?;
            (rest.is_empty() || rest.starts_with('.')).then_some(*change)
        })
    }

    pub fn is_rolled_out(self) -> bool {
        matches!(self, Self::RolledOut | Self::Restarts(..))
    }
}

fn collect(prefix: &str, fields: &[&Field]) -> Vec<(String, Change)> {
    let mut all = Vec::new();
    for field in fields {
        let path = format!("{prefix}{}", field.name);
        all.extend(field.change.map(|change| (path.clone(), change)));
        all.extend(collect(&format!("{path}."), &field.shape.fields()));
    }
    all
}
