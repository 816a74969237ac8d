use super::*;
use crate::spec::ValidSpec;

const NODES: &str = "  nodes: {bundle: /n}\n";
/// What 0.7.0 stored for `security: {audit: true}`.
const WRITTEN_OUT: &str = "  security: {encryptSecrets: false, audit: true, profiling: true, \
                           controllerCertificates: false, serviceAccountKey: ecdsa}\n";

/// `rest` continues `controlPlane`, or begins another section.
fn spec(rest: &str) -> ValidSpec {
    let text = format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
         vip: {{addresses: [10.77.0.100/24]}}\n  controlPlane:\n    kubernetesVersion: v1.34.3\n    \
         bundle: /b\n{rest}"
    );
    ClusterSpec::parse(&text).unwrap_or_else(|problems| panic!("{text}{problems}"))
}

fn lacking(spec: &ClusterSpec) -> Vec<&'static str> {
    let lacking = SAFE_DEFAULTS.iter().filter(|it| it.is_lacking(spec));
    lacking.map(|default| default.name).collect()
}

fn stored(spec: &ValidSpec) -> ValidSpec {
    ClusterSpec::parse(&spec.to_yaml()).unwrap_or_else(|problems| panic!("{problems}"))
}

#[test]
fn a_new_cluster_stores_every_default_and_the_same_file_changes_nothing() {
    let new = stored(&spec(NODES).for_new_cluster());
    assert!(SAFE_DEFAULTS.iter().all(|it| it.is_applied(&new)));
    assert_eq!(spec(NODES).with_defaults_of(&new), new);
}

#[test]
fn each_default_changes_only_its_own_field() {
    let old = spec(NODES);
    assert_eq!(lacking(&old).len(), SAFE_DEFAULTS.len());
    for default in &SAFE_DEFAULTS {
        let next = stored(&old.clone().with_default(default));
        let applied = SAFE_DEFAULTS.iter().filter(|it| it.is_applied(&next));
        assert_eq!(
            applied.map(|it| it.name).collect::<Vec<_>>(),
            [default.name]
        );
        let pointer = format!("/{}", default.path().replace('.', "/"));
        assert!(
            serde_json::json!(next).pointer(&pointer).is_some(),
            "{pointer}"
        );
    }
}

#[test]
fn an_existing_cluster_gets_no_default_from_a_file() {
    assert_eq!(spec(NODES).with_defaults_of(&spec(NODES)), spec(NODES));
}

#[test]
fn a_refusal_is_stored_and_kept() {
    let mut tree = serde_json::json!(spec(NODES));
    for default in &SAFE_DEFAULTS {
        let path = default.path();
        *path.split('.').fold(&mut tree, |tree, key| &mut tree[key]) =
            serde_saphyr::from_str(default.refusal()).unwrap();
    }
    let file = ClusterSpec::parse(&tree.to_string()).unwrap();
    let new = stored(&file.clone().for_new_cluster());
    assert!(SAFE_DEFAULTS.iter().all(|it| it.is_declined(&new)));
    assert_eq!(lacking(&new), [""; 0]);
    assert_eq!(spec(NODES).with_defaults_of(&new), new);
    assert_eq!(file.with_defaults_of(&spec(NODES).for_new_cluster()), new);
}

#[test]
fn a_field_that_the_spec_cannot_have_stays_absent() {
    let own = "    apiServer: {extraArgs: {encryption-provider-config: /e}}\n  \
               nodes: {bundle: /n, network: none}\n";
    let active = spec(NODES).for_new_cluster();
    for made in [
        spec(own).for_new_cluster(),
        spec(own).with_defaults_of(&active),
    ] {
        let made = stored(&made);
        assert!(!made.security.encrypts() && made.addons.network_policy.is_none());
        assert_eq!(lacking(&made), [""; 0]);
    }
    let external = "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: a}\nspec:\n  \
                    vip: {addresses: [10.77.0.100/24]}\n  controlPlane: {mode: external}\n";
    let external = ClusterSpec::parse(external).unwrap();
    assert_eq!(external.clone().for_new_cluster(), external);
}

#[test]
fn what_the_site_has_configured_is_not_lacking() {
    let own = spec(
        "    apiServer: {extraArgs: {audit-policy-file: /a, admission-control-config-file: /b,\n      \
         goaway-chance: '0'}}\n",
    );
    for name in ["audit", "podSecurity", "recommendedFlags", "protectHosts"] {
        assert!(!lacking(&own).contains(&name), "{name}");
    }
}

#[test]
fn values_that_an_earlier_release_wrote_out_are_no_refusal() {
    let active = spec(WRITTEN_OUT);
    let file = |fields: &str| spec(&format!("  security: {{audit: true{fields}}}\n"));
    assert_eq!(file("").with_defaults_of(&active), active);
    assert_eq!(active.clone().with_defaults_of(&active), active);
    let declined = stored(&file(", profiling: true").with_defaults_of(&active));
    assert!(!lacking(&declined).contains(&"profiling"));
    assert!(lacking(&declined).contains(&"encryptSecrets"));
    let pod_security = SafeDefault::named("podSecurity").unwrap();
    for next in [
        active.clone(),
        active.clone().with_default(pod_security),
        file(", podSecurity: true").with_defaults_of(&active),
        spec(&WRITTEN_OUT.replace('}', ", podSecurity: true}")).with_defaults_of(&active),
    ] {
        let next = stored(&next);
        assert!(next.security.audits() && lacking(&next).contains(&"encryptSecrets"));
    }
}

#[test]
fn nodes_that_are_added_later_get_their_defaults() {
    let next = spec(NODES).with_defaults_for_new_nodes(&spec(""));
    assert!(next.has_api_keepalive() && next.addons.has_network_policy());
    assert!(!next.security.encrypts());
    let unchanged = spec(NODES).with_defaults_for_new_nodes(&spec(NODES));
    assert_eq!(unchanged, spec(NODES));
}

#[test]
fn a_restore_or_a_rerun_keeps_the_flags_that_an_earlier_release_generated() {
    let earlier = spec(
        "    apiServer: {extraArgs: {goaway-chance: '0.001'}}\n    \
         controllerManager: {extraArgs: {kube-api-qps: '200', kube-api-burst: '300'}}\n",
    );
    assert_eq!(spec("").with_flags_of(&earlier), earlier);
}
