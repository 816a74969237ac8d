//! Explains mistakes that come from copied text: a kubeadm configuration, and invisible characters.

use super::Position;
use super::cluster::API_VERSION;
use super::fields::Reader;
use super::problem::{Code, Problem};
use super::tree::{Node, Tree, Value};

/// kubeadm's fields, and where a spec has them.
const KUBEADM_NAMES: [(&str, &str); 10] = [
    ("clusterName", "metadata.name"),
    ("controlPlaneEndpoint", "spec.endpoint"),
    ("kubernetesVersion", "spec.controlPlane.kubernetesVersion"),
    ("certSANs", "spec.controlPlane.apiServer.extraSans"),
    ("bindPort", "spec.controlPlane.apiServer.port"),
    ("networking", "spec.network"),
    ("podSubnet", "spec.network.podCidr"),
    ("serviceSubnet", "spec.network.serviceCidr"),
    ("dnsDomain", "spec.network.clusterDomain"),
    ("imageRepository", "spec.addons.imageRepository"),
];

/// The sections of `spec.nodes` in which an invisible character is an error. In the released ones it is a warning.
const STRICT_SECTIONS: [&str; 6] = [
    "containerd",
    "fencing",
    "kubelet",
    "pools",
    "proxy",
    "registries",
];

/// The path in a spec of one of kubeadm's fields.
pub(super) fn path_of_kubeadm_field(name: &str) -> Option<&'static str> {
    KUBEADM_NAMES
        .into_iter()
        .find_map(|(theirs, ours)| (theirs == name).then_some(ours))
}

/// The numbered lines without their comments, except for those that are then empty.
fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.trim_start_matches('\u{feff}').lines();
    (1..)
        .zip(lines.map(|line| line.split_once(" #").map_or(line, |(content, _)| content)))
        .filter(|(_, line)| !line.trim_ascii().is_empty() && !line.starts_with('#'))
}

/// The one problem to report for an invalid spec that is a kubeadm configuration. It searches the text, because kubeadm's document
/// may follow another one, or be inside the ConfigMap `kubeadm-config`.
pub(super) fn kubeadm_configuration(text: &str) -> Option<Problem> {
    let declares = |version: &str| {
        content_lines(text).find(|(_, line)| line.contains("apiVersion") && line.contains(version))
    };
    let (line, _) = declares("kubeadm.k8s.io/").filter(|_| declares(API_VERSION).is_none())?;
    let names = KUBEADM_NAMES.map(|(theirs, ours)| format!("{theirs} is {ours}"));
    Some(Problem {
        position: Position { line, column: 1 },
        path: String::new(),
        message: "this is a kubeadm configuration, not a khactl spec".to_owned(),
        code: Code::Kubeadm,
        advice: format!(
            "Create a spec with `khactl config init --vip ADDRESS`. To import an existing kubeadm cluster, pass that spec to `khactl init \
             --from-kubeadm`. In a spec, {}. extraArgs belong below spec.controlPlane.COMPONENT, a KubeletConfiguration in \
             spec.addons.kubelet.config, and a KubeProxyConfiguration in spec.addons.kubeProxy.config.",
            names.join(", ")
        ),
    })
}

/// The name of a character that an editor shows as a space or not at all, but that YAML reads as text.
pub(super) fn invisible(character: char) -> Option<&'static str> {
    match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => Some("a no-break space"),
        '\u{ad}' => Some("a soft hyphen"),
        '\u{200b}' => Some("a zero-width space"),
        '\u{feff}' => Some("a byte order mark"),
        '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' => {
            Some("an invisible formatting character")
        }
        _ => (character.is_whitespace() && !character.is_ascii()).then_some("a non-ASCII space"),
    }
}

/// Reports the invisible characters that a field accepted as part of a path, a user name or an argument, and names those that caused
/// another problem.
pub(super) fn report_invisible_characters(text: &str, reader: &mut Reader) {
    if !text.chars().any(|character| invisible(character).is_some()) {
        return;
    }
    if reader.problems.is_empty()
        && let Some(root) = Tree::read(text).root
    {
        report_in_values(&root, "", reader);
    }
    name_invisible_characters(text, &mut reader.problems);
    name_invisible_characters(text, &mut reader.warnings);
}

/// A file's content and a text of several lines may have such characters on purpose.
fn report_in_values(node: &Node, path: &str, reader: &mut Reader) {
    match &node.value {
        Value::Map(_) if path == ".spec.files" => {}
        Value::Map(entries) => {
            for (key, value) in entries {
                if let Value::Scalar { text, .. } = &key.value {
                    report_in_values(value, &format!("{path}.{}", text.escape_debug()), reader);
                }
            }
        }
        Value::List(items) => {
            for (index, item) in items.iter().enumerate() {
                report_in_values(item, &format!("{path}[{index}]"), reader);
            }
        }
        Value::Scalar { text, .. } => {
            if text.contains('\n') || text.chars().all(|character| invisible(character).is_none()) {
                return;
            }
            let section = path
                .strip_prefix(".spec.nodes.")
                .and_then(|rest| rest.split('.').next());
            let list = if section.is_some_and(|name| STRICT_SECTIONS.contains(&name)) {
                &mut reader.problems
            } else {
                &mut reader.warnings
            };
            list.push(Problem {
                position: node.position,
                path: path.trim_start_matches('.').to_owned(),
                message: "the value contains an invisible character".to_owned(),
                code: Code::Malformed,
                advice: "It often comes with copied text.".to_owned(),
            });
        }
    }
}

/// Names the first invisible character in each problem's line.
fn name_invisible_characters(text: &str, problems: &mut [Problem]) {
    let first_in = |content: &str| {
        (1_usize..)
            .zip(content.chars())
            .find_map(|(column, c)| Some((column, u32::from(c), invisible(c)?)))
    };
    let lines: Vec<_> = content_lines(text)
        .map(|(line, content)| (line, first_in(content)))
        .collect();
    for problem in problems {
        let end = lines.partition_point(|(line, _)| *line <= problem.position.line);
        // The parser notices a missing space after a colon only in the next line. The position of a named section, such as a pool, is
        // that of its first field.
        let in_name = problem.path.chars().any(|c| invisible(c).is_some());
        let count = 1 + usize::from(problem.code == Code::Syntax || in_name);
        let mut near = lines[..end].iter().rev().take(count);
        if let Some((line, (column, point, name))) =
            near.find_map(|&(line, found)| Some((line, found?)))
        {
            problem.message = format!(
                "{}; line {line} has {name} (U+{point:04X}) in column {column}",
                problem.message
            );
            problem.advice.insert_str(
                0,
                "Delete that character, or replace it with a plain space. ",
            );
        }
    }
}
