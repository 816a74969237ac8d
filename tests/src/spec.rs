//! Builds a cluster spec as text, so that tests can also produce invalid ones.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use khactl_lab::{VIP, VIP6};

/// A spec. By default one that a lab's hosts accept.
#[derive(Debug, Clone)]
pub struct SpecText {
    /// The cluster's name.
    pub name: String,
    /// The VIP, with its prefix length.
    pub vip: String,
    routed: bool,
    /// The address of `vip.track`.
    pub track: Option<Ipv4Addr>,
    /// The bundle's directory inside the hosts.
    pub bundle: String,
    /// The Kubernetes version of the bundle.
    pub version: String,
    /// The lease profile; `None` for the default.
    pub profile: Option<String>,
    /// `retryPeriod` of kube-scheduler's election; `None` for the default.
    pub scheduler_retry: Option<String>,
}

impl SpecText {
    /// For a lab's hosts, with the bundle of this version at this path inside them.
    pub fn new(name: &str, bundle: &str, version: &str) -> Self {
        Self {
            name: name.to_owned(),
            vip: format!("{VIP}/24"),
            routed: false,
            track: None,
            bundle: bundle.to_owned(),
            version: version.to_owned(),
            profile: None,
            scheduler_retry: None,
        }
    }

    /// The same with another VIP.
    #[must_use]
    pub fn vip(mut self, vip: &str) -> Self {
        vip.clone_into(&mut self.vip);
        self
    }

    /// The same with a routed VIP.
    pub(crate) fn routed(mut self) -> Self {
        self.routed = true;
        self.vip(&format!("{VIP}/32"))
    }

    /// The same with a VIP of each family.
    #[must_use]
    pub fn both_vips(self) -> Self {
        let (four, six) = if self.routed { (32, 128) } else { (24, 64) };
        self.vip(&format!("{VIP}/{four}, '{VIP6}/{six}'"))
    }

    /// The same with another bundle.
    #[must_use]
    pub fn bundle(mut self, bundle: &str) -> Self {
        bundle.clone_into(&mut self.bundle);
        self
    }

    /// The same with this profile of lease times.
    #[must_use]
    pub fn profile(mut self, profile: &str) -> Self {
        self.profile = Some(profile.to_owned());
        self
    }

    /// The same with this `retryPeriod` of kube-scheduler's election.
    #[must_use]
    pub fn scheduler_retry(mut self, period: &str) -> Self {
        self.scheduler_retry = Some(period.to_owned());
        self
    }

    /// The file's text.
    pub fn yaml(&self) -> String {
        let mut text = String::from("apiVersion: khactl.io/v1alpha1\nkind: Cluster\n");
        let profile = self
            .profile
            .as_ref()
            .map(|profile| format!("    profile: {profile}\n"))
            .unwrap_or_default();
        let mode = if self.routed {
            "    mode: routed\n"
        } else {
            ""
        };
        let track = self
            .track
            .map(|address| format!("    track: [{address}]\n"))
            .unwrap_or_default();
        // Writing into a string does not fail.
        let _ = write!(
            text,
            "metadata:\n  name: {}\nspec:\n  vip:\n    addresses: [{}]\n{mode}{track}{profile}  controlPlane:\n    \
             kubernetesVersion: {}\n    bundle: {}\n",
            self.name, self.vip, self.version, self.bundle
        );
        if let Some(period) = &self.scheduler_retry {
            let _ = writeln!(
                text,
                "    scheduler:\n      leaderElection: {{retryPeriod: {period}}}"
            );
        }
        text
    }
}
