//! The text of a spec revision, which is parsed at most once.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use crate::spec::{ClusterSpec, ValidSpec};

/// Compares, prints and serializes as its text. The text is immutable, so the parsed spec cannot become stale.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SpecYaml {
    text: String,
    /// Shared by all copies of the state.
    #[serde(skip)]
    parsed: Arc<OnceLock<Option<ValidSpec>>>,
}

impl SpecYaml {
    /// The spec; `None` if this agent cannot read it.
    pub fn parsed(&self) -> Option<&ValidSpec> {
        let parse = || ClusterSpec::parse_stored(&self.text).ok();
        self.parsed.get_or_init(parse).as_ref()
    }
}

impl From<String> for SpecYaml {
    fn from(text: String) -> Self {
        let parsed = Arc::default();
        Self { text, parsed }
    }
}

impl Deref for SpecYaml {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq for SpecYaml {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for SpecYaml {}

impl fmt::Debug for SpecYaml {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_share_one_parse_that_changes_neither_json_nor_equality() {
        let text = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
                    vip: {addresses: [10.77.0.100/24]}\n  controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n";
        let yaml = SpecYaml::from(text.to_owned());
        let copy = yaml.clone();
        assert!(std::ptr::eq(yaml.parsed().unwrap(), copy.parsed().unwrap()));
        let json = serde_json::to_value(&yaml).unwrap();
        assert_eq!(json, text);
        assert_eq!(serde_json::from_value::<SpecYaml>(json).unwrap(), yaml);
    }
}
