//! The disaster-recovery runbook, run as its reader types it.

use std::fs;

use crate::cluster::Cluster;
use crate::kube::KUBECONFIG;
use crate::repository;

impl Cluster {
    /// Runs the commands of one section, each block on the host that its first line names. `values` replace the placeholders.
    /// Returns what the last block printed.
    #[track_caller]
    pub fn follow_runbook(&self, section: &str, values: &[(&str, &str)]) -> String {
        self.follow_page("recovering/disaster-recovery.md", section, values)
    }

    /// Like [`Self::follow_runbook`], for any page below `docs`.
    #[track_caller]
    pub fn follow_page(&self, page: &str, section: &str, values: &[(&str, &str)]) -> String {
        let page = fs::read_to_string(repository().join("docs").join(page)).expect("the page");
        let Some(text) = page.split("\n## ").find(|text| text.starts_with(section)) else {
            panic!("the runbook has no section {section:?}");
        };
        let mut printed = None;
        for rest in text.split("\n```sh\n# on ").skip(1) {
            let block = rest.split("\n```").next().unwrap_or(rest);
            let (place, script) = block.split_once('\n').expect("commands");
            let script = values
                .iter()
                .fold(script.to_owned(), |script, (name, value)| {
                    script.replace(name, value)
                });
            self.step(&format!("runbook, {section}: on {place}"));
            printed = Some(if place == "your machine" {
                let environment = format!("KUBECONFIG={KUBECONFIG} KUBECACHEDIR=/run/khactl/kube");
                self.sh("client", &format!("export {environment}\n{script}"))
            } else {
                self.sh(place, &script)
            });
        }
        printed.expect("a section with commands")
    }
}
