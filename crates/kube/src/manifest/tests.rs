use std::fmt::Write as _;

use khactl_model::manifests::OBJECTS_MAX;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: one\n";

fn read(file: &str, bytes: &[u8]) -> Result<Vec<Object>, Vec<ManifestError>> {
    let mut collector = Collector::default();
    collector.read(file, bytes);
    collector.finish()
}

fn bodies(text: &str) -> Vec<Value> {
    let objects = read("a.yaml", text.as_bytes()).unwrap();
    objects
        .iter()
        .map(|object| serde_json::from_str(&object.json).unwrap())
        .collect()
}

fn error(text: &str) -> String {
    read("a.yaml", text.as_bytes()).unwrap_err()[0].to_string()
}

fn declare(api_version: &str, kind: &str, name: &str) -> String {
    format!("{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: {name}}}}}\n---\n")
}

#[test]
fn every_way_to_save_a_file_gives_the_same_object() {
    let yaml = format!("{MAP}data:\n  text: |\n    é\n    b\n");
    let json = r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "one"}, "data": {"text": "\u00e9\nb\n"}}"#;
    let untyped = r#"{"metadata": {"name": "one"}, "data": {"text": "é\nb\n"}}"#;
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{yaml}")
            .encode_utf16()
            .flat_map(unit)
            .collect::<Vec<u8>>()
    };
    let expected = &read("a.yaml", yaml.as_bytes()).unwrap()[0].json;
    for bytes in [
        format!("\u{feff}{}", yaml.replace('\n', "\r\n")).into_bytes(),
        format!("---\n# Source: empty\n---\n\n---\n{yaml}...\n---\nnull\n").into_bytes(),
        json.replace(", ", ",\n\t").into_bytes(),
        format!("{json}\n---\n").into_bytes(),
        format!(r#"{{"apiVersion": "v1", "kind": "List", "items": [{json}]}} {{"kind": "List", "items": null}}"#).into_bytes(),
        format!(r#"{{"apiVersion": "v1", "kind": "ConfigMapList", "items": [{untyped}]}}"#).into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let objects = read("a.yaml", &bytes).unwrap();
        let found: Vec<_> = objects.iter().map(|object| &object.json).collect();
        assert_eq!(found, [expected], "{}", String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn scalars_have_the_types_that_kubectl_gives_them() {
    for (text, value) in [
        ("0644", json!(420)),
        ("0o17", json!(15)),
        ("0x1F", json!(31)),
        ("-1_000", json!(-1000)),
        ("089", json!(89)),
        ("0", json!(0)),
        ("1.0", json!(1)),
        ("1e3", json!(1000)),
        (".5", json!(0.5)),
        ("yes", json!(true)),
        ("Off", json!(false)),
        ("~", json!(null)),
        ("'0644'", json!("0644")),
        ("!!str on", json!("on")),
        ("!!binary aGk=", json!("hi")),
        ("1.2.3", json!("1.2.3")),
        ("100m", json!("100m")),
        ("-inf", json!("-inf")),
        ("12:30", json!("12:30")),
        ("2024-01-02", json!("2024-01-02")),
        ("=", json!("=")),
        ("{80: a, n: b}", json!({"80": "a", "false": "b"})),
        ("{a: 1, a: 2}", json!({"a": 2})),
    ] {
        assert_eq!(
            bodies(&format!("{MAP}value: {text}\n"))[0]["value"],
            value,
            "{text}"
        );
    }
}

#[test]
fn anchors_and_merge_keys_are_expanded_within_a_limit() {
    let text =
        format!("{MAP}a: &a {{k: 1, l: 1}}\nb: &b {{k: 2, m: 2}}\nc:\n  <<: [*a, *b]\n  l: 3\n");
    assert_eq!(bodies(&text)[0]["c"], json!({"k": 1, "l": 3, "m": 2}));
    let mut bomb = format!("{MAP}a0: &a0 [x, x]\n");
    for level in 1..40 {
        writeln!(bomb, "a{level}: &a{level} [*a{0}, *a{0}]", level - 1).unwrap();
    }
    assert!(error(&bomb).contains("expand to more than 32 MiB"));
    assert!(
        error(&format!("{MAP}a: {}{}", "[".repeat(200), "]".repeat(200)))
            .contains("nested too deeply")
    );
}

#[test]
fn a_mistake_is_reported_with_file_and_line_and_without_values() {
    for (rest, message) in [
        (
            "data:\n  password: hunter2: x\n",
            "a.yaml:6: this is not YAML",
        ),
        (
            "data: {{ .Values.hunter2 }}\n",
            "a.yaml:5: a key is not a string; if this is a template",
        ),
        ("---\n\nkind: Secret\n", "a.yaml:7: apiVersion is missing"),
        (
            "---\nhunter2\n",
            "a.yaml:6: this document is not a Kubernetes object",
        ),
        (
            "---\n{apiVersion: v1, kind: Pod, metadata: {generateName: a}}",
            "a.yaml:6: metadata.generateName",
        ),
        (
            "---\n{apiVersion: v1, kind: Pod, metadata: {name: ../a}}",
            "a.yaml:6: metadata.name is not valid",
        ),
        (
            "---\n{apiVersion: v1, kind: List, items: [{apiVersion: v1}]}",
            "a.yaml:6: items[0]: kind is missing",
        ),
        (
            "  labels: {version: 1.10}\n",
            "a.yaml:1: ConfigMap one: every value of metadata.labels",
        ),
        (
            "---\nresources: [a.yaml]\n",
            "a.yaml:6: this is a kustomization",
        ),
        (
            "---\nkind: Kustomization\n",
            "a.yaml:6: this is a kustomization",
        ),
        (
            "---\nresources: {cpu: 1}\n",
            "a.yaml:6: apiVersion is missing",
        ),
        (
            "data:\n  a:\u{a0}hunter2\n  b: c\n",
            "a.yaml:6: there is a no-break space",
        ),
        (
            "---\napiVersion\u{a0}: v1\n",
            "a.yaml:6: there is a no-break space",
        ),
        ("\0---\nkind: Pod\n", "a.yaml:5: this is a NUL byte"),
    ] {
        let error = error(&format!("{MAP}{rest}"));
        assert!(
            error.starts_with(message) && !error.contains("hunter2"),
            "{error}"
        );
    }
    assert_eq!(
        read("a.json", b"{\n\"kind\": 1,\n}").unwrap_err()[0].line,
        3
    );
    assert_eq!(read("a.yaml", b"a: 1\nb: \xe9\n").unwrap_err()[0].line, 2);
}

#[test]
fn files_of_one_name_in_two_directories_are_both_read_and_may_not_declare_one_object() {
    let root = tempfile::tempdir().unwrap();
    for path in ["a/app.yaml", "b/app.yaml", "b/README.md", ".git/app.yaml"] {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
    }
    std::os::unix::fs::symlink("..", root.path().join("b/loop")).unwrap();
    assert_eq!(
        files(root.path()).unwrap(),
        ["a/app.yaml", "b/app.yaml"].map(|path| root.path().join(path))
    );

    let mut collector = Collector::default();
    collector.read("a/app.yaml", MAP.as_bytes());
    collector.read(
        "b/app.yaml",
        format!("\n{MAP}  namespace: default\n").as_bytes(),
    );
    assert_eq!(
        collector.finish().unwrap_err()[0].to_string(),
        "b/app.yaml:2: ConfigMap default/one is already declared at a/app.yaml:1"
    );
}

#[test]
fn what_cannot_be_applied_repeatedly_is_removed_or_converted() {
    let exported = "{apiVersion: v1, kind: Secret, status: {a: b}, stringData: {a: hi}, data: {b: aGk=}, \
        metadata: {name: s, uid: u, resourceVersion: '1', annotations: {khactl.io/created: 'true', mine: kept}}}";
    assert_eq!(
        bodies(exported),
        [
            json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "aGk=", "b": "aGk="}, "metadata": {"name": "s", "annotations": {"mine": "kept"}}})
        ]
    );
    let aggregated = "{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: r}, aggregationRule: {}, rules: []}";
    assert_eq!(bodies(aggregated)[0].get("rules"), None);
}

#[test]
fn a_package_has_definitions_first_and_webhooks_last_and_survives_verification() {
    let text = [
        declare(
            "admissionregistration.k8s.io/v1",
            "ValidatingWebhookConfiguration",
            "e",
        ),
        declare("example.test/v1", "Widget", "d"),
        declare("v1", "ServiceAccount", "c"),
        declare("v1", "Namespace", "a"),
        declare("apiextensions.k8s.io/v1", "CustomResourceDefinition", "b"),
    ];
    let package = Package::new(read("a.yaml", text.concat().as_bytes()).unwrap()).unwrap();
    let names: String = package
        .objects
        .iter()
        .map(|object| object.name.as_str())
        .collect();
    assert_eq!(names, "abcde");
    assert_eq!(Package::verify(package.bytes.clone()).unwrap(), package);
    let mut lines = Lines::new(package.bytes).unwrap();
    assert_eq!(lines.object(3).unwrap().unwrap()["kind"], "Widget");
}

#[test]
fn the_agent_refuses_a_package_that_the_command_would_not_make() {
    let line = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}}"#;
    let many: Vec<_> = (0..=OBJECTS_MAX)
        .map(|number| line.replace("\"a\"", &format!("\"a{number}\"")) + "\n")
        .collect();
    for (plain, message) in [
        (String::new(), "no objects"),
        (format!("{line}\n{line}\n"), "declared twice"),
        (format!("{line}\n{{}}\n"), "object 2: apiVersion is missing"),
        (" ".repeat(4 << 20), "at most 3 MiB"),
        (many.concat(), "the limit is 2000"),
    ] {
        let error = Package::verify(zstd::encode_all(plain.as_bytes(), 1).unwrap()).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
    assert!(Package::verify(b"not zstd".to_vec()).is_err());
}

#[test]
fn a_no_break_space_in_valid_yaml_is_a_warning_only_next_to_a_key() {
    for (rest, warnings) in [("a:\u{a0}b", 1), ("a: b\u{a0}c", 0), ("# a:\u{a0}b", 0)] {
        let mut collector = Collector::default();
        collector.read("a.yaml", format!("{MAP}data:\n  {rest}\n").as_bytes());
        assert_eq!(collector.warnings().len(), warnings, "{rest}");
        assert!(collector.finish().is_ok());
    }
}

#[test]
fn a_hook_is_left_out_unless_an_install_or_upgrade_runs_it() {
    for (hooks, skipped) in [
        ("pre-delete", Some("pre-delete")),
        ("test, Post-Rollback", Some("post-rollback")),
        ("test-success", Some("test-success")),
        ("post-install", None),
        ("pre-rollback,pre-upgrade", None),
    ] {
        let mut collector = Collector::default();
        let text = format!("{MAP}  annotations: {{helm.sh/hook: '{hooks}'}}\n");
        collector.read("a.yaml", text.as_bytes());
        assert_eq!(
            collector.skipped_hooks().first().map(|object| object.hook),
            skipped
        );
        assert_eq!(collector.finish().unwrap().is_empty(), skipped.is_some());
    }
    let unnamed = "{kind: List, items: [{kind: Pod, metadata: {generateName: a, annotations: {helm.sh/hook: test}}}]}";
    assert!(bodies(unnamed).is_empty());
}

#[test]
fn the_default_namespace_is_only_for_namespaced_objects_without_one() {
    let text = [
        declare("v1", "ConfigMap", "a"),
        declare("v1", "ConfigMap", "a, namespace: default"),
        declare("node.k8s.io/v1", "RuntimeClass", "b"),
        declare("example.test/v1", "Pool", "c"),
        declare("other.test/v1", "Pool", "d"),
        "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: e}, \
         spec: {group: example.test, scope: Cluster, names: {kind: Pool}}}".to_owned(),
    ];
    let mut collector = Collector::new(Some("app"));
    collector.read("a.yaml", text.concat().as_bytes());
    let objects = collector.finish().unwrap();
    let namespaces: Vec<_> = objects
        .iter()
        .map(|object| object.reference.namespace.as_str())
        .collect();
    assert_eq!(namespaces, ["app", "default", "", "", "app", ""]);
    let package = Package::new(objects).unwrap();
    assert_eq!(Package::verify(package.bytes.clone()).unwrap(), package);
}

proptest! {
    #[test]
    fn written_yaml_is_read_back_unchanged(
        text in r"no|0644|<<|~|1e3|k{1100}|a[-a:# \t\n]{0,9}a\n?|[-ny0:=#'\\ \r\n\x00\x{85}\x{a0}\x{2028}]{0,6}"
    ) {
        let mut body = bodies(MAP).remove(0);
        body["spec"][&text] = json!([[text, 0.5, null], {"a": text, "b": {}, "c": []}, text]);
        prop_assert_eq!(bodies(&to_yaml(&body)), [body]);
    }

    #[test]
    fn whatever_is_read_is_accepted_by_the_agent(rest in r"[-a-c0-9:&*<!|>\[\]{},'# \n]{0,60}") {
        if let Ok(objects) = read("a.yaml", format!("{MAP}{rest}").as_bytes()) {
            let package = Package::new(objects).unwrap();
            prop_assert_eq!(Package::verify(package.bytes.clone()).unwrap(), package);
        }
    }
}

#[test]
fn a_huge_document_is_refused_before_it_is_parsed() {
    let (values, half) = ("0,".repeat(1 << 20), "0,".repeat(1 << 19));
    // The first two are not valid, which only a parser would notice.
    for (file, text, line) in [
        ("a.yaml", format!("{MAP}---\ndata: [{values}"), 5),
        ("a.yaml", format!("{{\"data\": [{values}"), 1),
        ("a.json", format!("{{}}\n{{\"data\": [{values}0]}}"), 2),
    ] {
        let errors = read(file, text.as_bytes()).unwrap_err();
        assert_eq!(errors[0].line, line);
        assert!(errors[0].message.contains("more than a million"), "{file}");
    }
    let object = |name: &str| {
        let metadata = json!({"name": name});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": half}})
    };
    for separator in ["\n", "\n---\n"] {
        let text = format!("{}{separator}{}", object("a"), object("b"));
        assert_eq!(bodies(&text).len(), 2);
    }
}

#[test]
fn endless_documents_are_not_collected() {
    let errors = read("a.json", "{}".repeat(2 * ENTRIES_MAX).as_bytes()).unwrap_err();
    assert_eq!(errors.len(), ENTRIES_MAX + 2);
    assert!(errors[ENTRIES_MAX + 1].message.contains("a set may have"));
}

#[test]
fn reading_stops_where_the_objects_exceed_the_size_of_a_set() {
    let map = |name: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string()
    };
    let mut collector = Collector {
        plain_bytes: PLAIN_BYTES_MAX - map("a").len(),
        ..Collector::default()
    };
    for name in ["a", "b", "c"] {
        collector.read(&format!("{name}.json"), map(name).as_bytes());
    }
    assert_eq!(collector.objects.len(), 2);
    let errors = collector.finish().unwrap_err();
    let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        ["b.json:1: the objects exceed the 256 MiB that a set may have"]
    );
}
