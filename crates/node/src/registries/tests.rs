use serde_json::Value;

use super::*;

const PULL: &str = "capabilities = [\"pull\", \"resolve\"]\n";

fn desired(registries: &Value) -> Desired {
    serde_json::from_value(json!({"pulls": {"registries": registries}})).unwrap()
}

fn combined(desired: &Desired, of_operator: &[&str]) -> Wanted {
    let files = of_operator.iter();
    let files = files.map(|path| ((*path).to_owned(), "theirs".to_owned()));
    Wanted::combine(Path::new("/r"), desired, files.collect())
}

#[test]
fn only_a_path_that_continues_after_v2_is_overridden() {
    for (url, overrides) in [
        ("http://m.test", false),
        ("https://m.test/v2/", false),
        ("https://m.test/api/docker/hub", false),
        ("https://v2/hub", false),
        ("https://m.test/v2/hub", true),
        ("https://m.test/api/v2/hub/", true),
    ] {
        let released = json!({"registry_mirrors": {"docker.io": url}});
        let wanted = combined(&serde_json::from_value(released).unwrap(), &[]);
        let setting = if overrides {
            "override_path = true\n"
        } else {
            ""
        };
        assert_eq!(
            wanted.files["docker.io/hosts.toml"],
            format!("[host.\"{url}\"]\n{PULL}{setting}")
        );
    }
}

#[test]
fn each_host_is_reached_with_its_own_certificates() {
    let mut desired = desired(&json!({
        "a": {"mirrors": ["https://m:5000", "https://b"], "ca_pem": "of a"},
        "m:5000": {"client_pem": "of m"},
    }));
    desired
        .registry_mirrors
        .insert("a".into(), "https://b".into());
    let wanted = combined(&desired, &["m_5000_/ca.crt", "b/x.cert", "b/x.key"]);
    assert_eq!(
        wanted.files["a/hosts.toml"],
        format!(
            "ca = [\"/r/a/khactl-ca.crt\"]\n\
             [host.\"https://m:5000\"]\n{PULL}ca = [\"/r/m:5000/ca.crt\"]\n\
             client = [[\"/r/m:5000/khactl-client.cert\",\"/r/m:5000/khactl-client.cert\"]]\n\
             [host.\"https://b\"]\n{PULL}client = [[\"/r/b/x.cert\",\"/r/b/x.key\"]]\n"
        )
    );
    assert!(!wanted.files.contains_key("m:5000/hosts.toml") && wanted.problems().is_empty());
}

#[test]
fn an_operators_hosts_file_applies_unless_the_spec_needs_its_own() {
    let desired = desired(&json!({"a": {"login": ["ann", "p"]}, "b": {"ca_pem": "ca"}}));
    let wanted = combined(&desired, &["a/hosts.toml", "b/hosts.toml"]);
    assert_eq!(
        wanted.files.keys().collect::<Vec<_>>(),
        ["a/hosts.toml", "b/khactl-ca.crt"]
    );
    assert_eq!(wanted.overridden, ["b"]);
}

#[test]
fn what_neither_the_spec_nor_the_operator_has_is_stray() {
    let root = tempfile::tempdir().unwrap();
    let config = Config::below(root.path());
    config.put("etc/containerd/certs.d/a/ca.crt", "theirs");
    for path in ["a/ca.crt", "a/khactl-client.cert", "b/hosts.toml"] {
        config.put(&format!("data/registries/{path}"), "copy");
    }
    let wanted = Wanted::observe(&config, &Desired::default());
    assert_eq!(wanted.stale(&config)["registries/a/ca.crt"], "theirs");
    let mut strays = wanted.strays(&config);
    strays.sort();
    assert_eq!(strays, ["a/khactl-client.cert", "b"]);
}

#[test]
fn a_login_is_quoted_and_belongs_to_the_host_that_containerd_calls() {
    let desired = desired(&json!({
        "docker.io": {"mirrors": ["https://m"], "login": ["ann", "a\"\n[b]"]},
        "m": {"ca_pem": "ca"},
    }));
    assert_eq!(
        logins(&desired).replace(CRI, "cri"),
        "[cri.registry.configs.\"registry-1.docker.io\".auth]\nusername = \"ann\"\npassword = \"a\\\"\\n[b]\"\n"
    );
    assert_eq!(logins(&Desired::default()), "");
}
