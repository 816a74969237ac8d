//! Reads firewalld's zone files, because `firewall-cmd` takes seconds.

use std::path::Path;

/// Whether a permanent zone names the packaged service or the agent's port.
pub(super) fn names_agent(machine: &Path) -> bool {
    let port = format!("port=\"{}\"", khactl_model::AGENT_PORT);
    super::files_of(&machine.join("etc/firewalld/zones"))
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "xml"))
        .map(|file| super::text_of(file))
        .any(|zone| zone.contains("name=\"khactl\"") || zone.contains(&port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_current_zone_with_the_service_or_the_port_counts() {
        let machine = tempfile::tempdir().unwrap();
        let zones = machine.path().join("etc/firewalld/zones");
        fs::create_dir_all(&zones).unwrap();
        for (file, rule, expected) in [
            ("public.xml.old", r#"<service name="khactl"/>"#, false),
            ("public.xml", r#"<service name="khactl-node"/>"#, false),
            ("public.xml", r#"<service name="khactl"/>"#, true),
            ("public.xml", r#"<port port="9443" protocol="tcp"/>"#, true),
        ] {
            fs::write(zones.join(file), rule).unwrap();
            assert_eq!(names_agent(machine.path()), expected, "{file}: {rule}");
        }
    }
}
