//! The add-ons' Pod settings and component configuration, and pasted text.

use super::{API_VERSION, ClusterSpec, Code, Problem};

/// A spec in which `addons` is on line 7.
fn text(addons: &str) -> String {
    format!(
        "apiVersion: {API_VERSION}\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  endpoint: api.test\n  \
         controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  addons: {addons}\n"
    )
}

/// A spec whose configuration of an add-on begins on line 10.
fn configured(addon: &str, config: &str) -> String {
    let config = config.replace('\n', "\n        ");
    text(&format!("\n    {addon}:\n      config:\n        {config}"))
}

fn only_error(text: &str) -> Problem {
    let mut problems = ClusterSpec::parse(text).expect_err(text).problems;
    assert_eq!(problems.len(), 1, "{problems:?}");
    problems.remove(0)
}

fn warnings(text: &str) -> Vec<Problem> {
    ClusterSpec::parse(text).unwrap().warnings().to_vec()
}

#[test]
fn a_wrong_type_is_refused_with_its_line_but_opens_when_stored() {
    for (addon, config, line, expected) in [
        ("kubelet", "maxPods: '200'", 10, "without quotes"),
        ("kubelet", "maxPods: 1.5", 10, "integer"),
        ("kubelet", "maxPods: 2147483648", 10, "32-bit"),
        ("kubelet", "failSwapOn: no", 10, "true or false"),
        ("kubelet", "imageMaximumGCAge: 7d", 10, "duration"),
        ("kubelet", "syncFrequency: 1m30", 10, "duration"),
        ("kubelet", "clusterDNS: 10.0.0.1", 10, "expected a list"),
        ("kubelet", "clusterDNS:\n- a\n- 1", 12, "clusterDNS[1]"),
        (
            "kubelet",
            "evictionHard:\n  memory.available: 5",
            11,
            "in quotes",
        ),
        ("kubelet", "featureGates:\n- A", 10, "expected a mapping"),
        (
            "kubelet",
            "reservedMemory:\n- limits: {memory: 1GB}",
            11,
            "quantity",
        ),
        (
            "kubelet",
            "kind: KubeProxyConfiguration",
            10,
            "KubeletConfiguration",
        ),
        ("kubeProxy", "ipvs:\n  syncPeriod: 30", 11, "duration"),
    ] {
        let text = configured(addon, config);
        let problem = only_error(&text);
        assert_eq!(
            (problem.code, problem.position.line),
            (Code::ConfigType, line),
            "{problem}"
        );
        assert!(problem.to_string().contains(expected), "{problem}");
        let stored = ClusterSpec::parse_stored(&text).unwrap();
        assert_eq!(stored.revalidate(), Ok(()));
    }
}

#[test]
fn an_unknown_key_is_a_warning_with_its_line_and_a_suggestion() {
    for (addon, config, line, expected) in [
        ("kubelet", "max-pods: 5", 10, "Did you mean maxPods?"),
        ("kubelet", "maxPods\u{200b}: 5", 10, "U+200B"),
        (
            "kubelet",
            "authentication:\n  webhok:\n    enabled: true",
            11,
            "webhook?",
        ),
        ("kubelet", "somethingNew: 1", 10, "newer than khactl"),
        ("kubeProxy", "strictARP: true", 10, "ipvs.strictARP?"),
        ("kubeProxy", "ipvs.strictARP: true", 10, "nested"),
    ] {
        let found = warnings(&configured(addon, config));
        let lines: Vec<_> = found.iter().map(|w| (w.code, w.position.line)).collect();
        assert_eq!(lines, [(Code::ConfigUnknownField, line)], "{config}");
        assert!(found[0].to_string().contains(expected), "{found:?}");
    }
}

#[test]
fn kubeadms_defaults_pass_and_cause_a_warning_only_in_other_networks() {
    let proxy = "kind: KubeProxyConfiguration\nbindAddress: 0.0.0.0\nclusterCIDR: ''\nconntrack: {min: null}\nclientConnection: {qps: 0}";
    assert_eq!(warnings(&configured("kubeProxy", proxy)), []);
    let kubelet = configured(
        "kubelet",
        "apiVersion: kubelet.config.k8s.io/v1beta1\nclusterDNS: [10.96.0.10]\nclusterDomain: cluster.local\nmemorySwap: {}\n\
         syncFrequency: 1m0s\nlogging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}}}",
    );
    assert_eq!(warnings(&kubelet), []);
    let other = format!("{kubelet}  network: {{serviceCidr: 10.50.0.0/16, clusterDomain: a.test}}");
    let codes: Vec<_> = warnings(&other).iter().map(|w| w.code).collect();
    assert_eq!(codes, [Code::ConfigDefault; 2]);
}

#[test]
fn pod_settings_are_validated_and_stored_only_when_set() {
    let both = |fields: &str| {
        ClusterSpec::parse(&text(&format!(
            "{{coredns: {{{fields}}}, kubeProxy: {{{fields}}}}}"
        )))
        .unwrap()
    };
    let unset = both("resources: {limits: {}}, nodeSelector: {}").to_yaml();
    for name in ["resources", "tolerations", "nodeSelector"] {
        assert!(!unset.contains(name), "{unset}");
    }
    for fields in [
        "resources: {requests: {cpu: 700m, memory: 1G}, limits: {cpu: 0.7, memory: 1Gi}}",
        "tolerations: []",
        "tolerations: [{operator: exists, effect: ''}, {key: a, value: 1, effect: NoExecute, tolerationSeconds: 0}]",
        "nodeSelector: {a.test/B_c: '', dns: true}",
    ] {
        let spec = both(fields);
        assert_ne!(spec.to_yaml(), unset);
        assert_eq!(ClusterSpec::parse_stored(&spec.to_yaml()).unwrap(), spec);
    }
    for (fields, expected) in [
        ("resources: {limits: {memory: 1GB}}", "not a quantity"),
        ("resources: {limits: {cpu: -1}}", "not a quantity"),
        ("resources: {limits: {memory: 170m}}", "megabyte"),
        ("resources: {limits: {cpus: 1}}", "Did you mean cpu?"),
        (
            "resources: {requests: {cpu: 1}, limits: {cpu: 900m}}",
            "above the limit",
        ),
        ("tolerations: [a]", "expected a mapping"),
        ("tolerations: [{effect: NoSchedule}]", "no key"),
        ("tolerations: [{key: a=b}]", "taint key"),
        ("tolerations: [{key: a, effect: Never}]", "taint effect"),
        ("tolerations: [{operator: Exists, value: b}]", "no value"),
        ("tolerations: [{key: a, tolerationSeconds: 5}]", "NoExecute"),
        ("nodeSelector: {a: b c}", "taint value"),
    ] {
        let problem = only_error(&text(&format!("{{coredns: {{{fields}}}}}")));
        assert!(problem.to_string().contains(expected), "{problem}");
    }
}

#[test]
fn a_kubeadm_configuration_gets_one_error_with_the_released_codes() {
    let kubeadm = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n";
    for file in [
        kubeadm,
        &format!("kind: KubeletConfiguration\n---\n{kubeadm}---\n{kubeadm}"),
        r#"{"apiVersion": "kubeadm.k8s.io/v1beta3"}"#,
    ] {
        let shown = only_error(file).to_string();
        for part in ["KHA1006", "--from-kubeadm", "extraSans", "podCidr"] {
            assert!(shown.contains(part), "{shown}");
        }
        assert_eq!(ClusterSpec::parse(file).unwrap_err().code(), "KHA1000");
    }
    assert_eq!(
        only_error(&text(&format!("{{}}\n---\n{kubeadm}"))).code,
        Code::Syntax
    );
    let problem = only_error(&text("{}\n  network: {podSubnet: 10.1.0.0/16}"));
    assert_eq!(problem.advice, "Did you mean spec.network.podCidr?");
}

#[test]
fn an_invisible_character_in_free_text_is_refused_in_new_sections_and_a_warning_in_released_ones() {
    let with_nodes = |fields: &str| text(&format!("{{}}\n  nodes: {{bundle: /n, {fields}}}"));
    for fields in [
        "registries: {r.test: {username: ci\u{a0}, passwordFile: /p}}",
        "registries: {r.test: {caFile: /ca.crt\u{a0}}}",
        "pools: {\u{a0}a:\n    {maxUnavailable: 2}}",
        "fencing: {command: [/bin/off, now\u{a0}]}",
        "pools: {a: {kubelet: {extraArgs: {v: 2\u{a0}}}}}",
    ] {
        let problem = only_error(&with_nodes(fields));
        assert!(problem.message.contains("line 8 has a no-break space"));
    }
    let pasted = text("{}").replace("bundle: /b", "bundle: /b\u{200b}");
    let [warning] = &warnings(&pasted)[..] else {
        panic!("{pasted}");
    };
    assert_eq!(warning.path, "spec.controlPlane.bundle");
    assert!(warning.message.contains("U+200B"), "{warning}");
    let corefile = "{coredns: {corefile: \"# a\u{a0}b\\n. {}\"}}";
    assert_eq!(warnings(&text(corefile)), []);

    let broken = text("{}").replace("kind: ", "kind:\u{a0}");
    let shown = ClusterSpec::read_fields(&broken).unwrap_err().to_string();
    assert!(shown.contains("no-break space"), "{shown}");
}

#[test]
fn a_restore_keeps_the_backups_metrics_server_unless_its_file_has_one() {
    let spec = |addons: &str| {
        ClusterSpec::parse(&text(&format!("{addons}\n  nodes: {{bundle: /n}}"))).unwrap()
    };
    let backup = spec("{metricsServer: {replicas: 3}}");
    let replicas = |file: &str| {
        let restored = spec(file).with_addons_of(&backup);
        restored.addons.metrics_server.as_ref().unwrap().replicas
    };
    assert_eq!(replicas("{}"), 3);
    assert_eq!(replicas("{metricsServer: {}}"), 2);
}

#[test]
fn an_invisible_character_is_named_where_it_causes_an_error() {
    let clean = text("{} # a\u{a0}comment");
    assert_eq!(warnings(&clean), []);
    for (from, to, line) in [
        ("kind: ", "kind:\u{a0}", 2),
        ("kind:", "kind\u{a0}:", 2),
        ("name: ", "name:\u{a0}", 3),
        ("spec:", "spec:\u{a0}\n\n# comment", 4),
        ("endpoint: ", "endpoint:\u{a0}", 5),
        ("api.test", "api.test\u{a0}", 5),
        ("  addons", "\u{a0} addons", 7),
    ] {
        let shown = ClusterSpec::parse(&clean.replace(from, to))
            .unwrap_err()
            .to_string();
        assert!(
            shown.contains(&format!("line {line} has a no-break space (U+00A0)")),
            "{shown}"
        );
    }
}

#[test]
fn policies_need_the_builtin_network_and_survive_a_restore() {
    let parse = |network: &str, addons: &str| {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.0.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, network: {network}}}\n  addons: {{{addons}}}\n"
        ))
    };
    let both = "localStorage: {helperImage: 'own:1'}, networkPolicy: {}";
    assert!(parse("none", both).is_err());
    let backup = parse("builtin", both).unwrap();
    assert_eq!(
        ClusterSpec::parse_stored(&backup.to_yaml()).unwrap().addons,
        backup.addons
    );
    for (network, addons, enforces) in [
        ("builtin", "", true),
        ("builtin", "networkPolicy: {enabled: false}", false),
        ("none", "", false),
    ] {
        let restored = parse(network, addons)
            .unwrap()
            .with_addons_of(&backup)
            .with_defaults_of(&backup);
        assert_eq!(restored.addons.has_network_policy(), enforces);
        assert!(restored.addons.has_local_storage());
    }
}
