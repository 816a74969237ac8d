//! The names of supervised processes.

use std::fmt;

use khactl_model::component::ComponentName;
use serde::{Deserialize, Serialize};

/// A process of khanode or of khad. Those of khanode are unconfined and stay in its cgroup. Their descendants, such as container
/// shims and mount helpers, outlive them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessName {
    Containerd,
    Kubelet,
    #[serde(untagged)]
    Component(ComponentName),
}

impl ProcessName {
    pub(super) fn component(self) -> Option<ComponentName> {
        match self {
            Self::Component(name) => Some(name),
            Self::Containerd | Self::Kubelet => None,
        }
    }

    /// The name of its binary, its log and its record.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::Kubelet => "kubelet",
            Self::Component(name) => name.as_str(),
        }
    }
}

impl From<ComponentName> for ProcessName {
    fn from(name: ComponentName) -> Self {
        Self::Component(name)
    }
}

impl fmt::Display for ProcessName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_stored_as_plain_text() {
        let components = ComponentName::ALL.map(ProcessName::from);
        for name in components.into_iter().chain([ProcessName::Kubelet]) {
            let text = serde_json::to_string(&name).unwrap();
            assert_eq!(text, format!("\"{name}\""));
            assert_eq!(serde_json::from_str::<ProcessName>(&text).unwrap(), name);
        }
    }
}
