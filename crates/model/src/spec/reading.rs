//! Reads a `ClusterSpec` from a YAML tree: the document around it, and the checks of the sections
//! in `cluster` that depend on which fields are written down.

use khactl_errors::codes;

use super::cluster::{
    API_VERSION, ClusterSpec, ComponentSpec, ControlPlaneSpec, KIND, Mode, Profile, VipSpec,
};
use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::{parsed, text};
use super::problem::Code;
use super::rule::{Rule, nested};
use super::section::{Section, Shape, Stored, section};
use super::tree::Tree;
use super::{KnownNetworks, etcd_profile, leader_election, scalars};
use crate::component::ComponentName;
use crate::leader_lease;
use std::collections::BTreeMap;

const BEGINNING: &str =
    "Begin the file with \"apiVersion: khactl.io/v1alpha1\" and \"kind: Cluster\".";

section! {
    #[derive(Clone, PartialEq)]
    pub(super) struct Document {
        /// The version of this format.
        api_version: String =
            parsed(Shape::Words(vec![API_VERSION.into()]), |it| constant(it, API_VERSION))
            .required(BEGINNING),
        /// The kind of document.
        kind: String =
            parsed(Shape::Words(vec![KIND.into()]), |it| constant(it, KIND)).required(BEGINNING),
        /// The identity of the cluster.
        metadata: Metadata = nested().shown_required(),
        /// The desired configuration of the cluster.
        spec: ClusterSpec = nested().shown_required(),
    }
}

section! {
    #[derive(Clone, PartialEq)]
    struct Metadata {
        /// The cluster name. A DNS label: 1 to 63 lowercase letters, digits and dashes.
        name: String = text(scalars::cluster_name)
            .required("Name the cluster, for example prod.")
            .example("prod")
            .fixed(
                codes::CLUSTER_NAME_IMMUTABLE,
                "kubeconfigs and the hosts' local state contain the cluster name",
            ),
        /// Labels for other tools. khactl does not store them.
        labels: BTreeMap<String, String> =
            text(scalars::verbatim).map_by(scalars::text).stored(Stored::Never),
        /// Annotations for other tools. khactl does not store them.
        annotations: BTreeMap<String, String> =
            text(scalars::verbatim).map_by(scalars::text).stored(Stored::Never),
    }
}

impl Document {
    pub(super) fn of(spec: &ClusterSpec) -> Self {
        Self {
            api_version: API_VERSION.to_owned(),
            kind: KIND.to_owned(),
            metadata: Metadata {
                name: spec.name.clone(),
                ..Metadata::default()
            },
            spec: spec.clone(),
        }
    }
}

/// The result of reading. If `reader` has problems, the unreadable fields have their defaults.
pub(crate) struct Reading {
    pub(crate) spec: ClusterSpec,
    pub(crate) reader: Reader,
}

pub(crate) fn read(text: &str, networks: KnownNetworks) -> Reading {
    let tree = Tree::read(text);
    let mut reader = Reader {
        problems: tree.problems,
        truncated: tree.truncated,
        networks,
        ..Reader::default()
    };
    let top = reader.root(tree.root.as_ref(), &Document::names());
    let Document {
        metadata, mut spec, ..
    } = Document::read(&mut reader, &top);
    spec.name = metadata.name;
    Reading { spec, reader }
}

pub(super) fn check_spec(r: &mut Reader, spec: &Fields<'_>, read: &mut ClusterSpec) {
    if read.is_managed() {
        return;
    }
    let mut refuse = |name: &str, reason: &str, advice: &str| {
        if spec.has(name) {
            let message = format!("{name} is set, but mode is external: khactl {reason}");
            r.problem(&spec.path(name), Code::ModeConflict, message, advice);
        }
    };
    for name in [
        "endpoint",
        "addons",
        "nodes",
        "files",
        "authentication",
        "servingCertificates",
        "security",
    ] {
        refuse(
            name,
            "has no access to this cluster's API or certificates",
            "Remove it, and set it in the tool that runs the control plane.",
        );
    }
    refuse(
        "backup",
        "does not run this cluster's etcd",
        "Remove it, and back up etcd with the tool that runs it.",
    );
    refuse(
        "network",
        "does not configure the cluster's networks",
        "Remove it: it has no effect in this mode.",
    );
}

/// Parses a field with one allowed value, such as `kind`.
fn constant(scalar: Scalar<'_>, only: &str) -> Result<String, Refusal> {
    if scalar.text == only {
        return Ok(only.to_owned());
    }
    Err(Refusal {
        message: format!("is not {only}"),
        advice: format!("Write {only}, or use a khactl version that supports this document."),
        code: Code::WrongKind,
    })
}

pub(super) fn vip(r: &mut Reader, spec: &Fields<'_>, name: &str) -> VipSpec {
    let vip = r.section_or(spec, name, &VipSpec::names(), "addresses");
    let mut read = VipSpec::read(r, &vip);
    if !vip.has("addresses") && !spec.has("endpoint") {
        r.missing(
            &vip.path("addresses"),
            "Write the virtual IP address, for example [10.77.0.100/24].",
        );
    }
    if !vip.has("profile") && !vip.has("leaseMs") {
        read.profile = Some(Profile::default());
    }
    read
}

/// The minimum and the maximum of a timeout.
pub(super) fn range_ms(low: u32, high: u32, default: [u32; 2]) -> Rule<[u32; 2]> {
    let shape = Shape::Number(low.into(), high.into()).list();
    Rule::new(shape, default, move |r, fields, name| {
        let time = scalars::number("a duration in milliseconds", low..=high);
        let (range, path) = (r.sequence(fields, name, time)?, fields.path(name));
        if range.len() != 2 && !r.is_broken(&path) {
            let found = khactl_errors::counted(range.len(), "number", "numbers");
            r.problem(
                &path,
                Code::Malformed,
                format!("found {found}, expected two"),
                "Write the minimum and the maximum timeout, for example [500, 1000].",
            );
        }
        range.try_into().ok()
    })
    .shown_default(default)
    .shown_length(Some(2), Some(2))
}

pub(super) fn check_control_plane(r: &mut Reader, plane: &Fields<'_>, read: &mut ControlPlaneSpec) {
    if r.is_broken(&plane.path("mode")) {
        return;
    }
    if read.mode == Mode::External {
        read.external.get_or_insert_default();
    } else {
        if !plane.has("kubernetesVersion") {
            r.missing(
                &plane.path("kubernetesVersion"),
                "Write the version in the bundle, for example v1.34.3.",
            );
        }
        if !plane.has("bundle") {
            r.missing(
                &plane.path("bundle"),
                "Write the bundle's path on every host, for example /opt/khactl/bundles/v1.34.3.",
            );
        }
    }
    refuse_fields_of_the_other_mode(r, plane, read);
}

fn refuse_fields_of_the_other_mode(r: &mut Reader, plane: &Fields<'_>, read: &ControlPlaneSpec) {
    if read.mode == Mode::Managed {
        if plane.has("external") {
            r.problem(
                &plane.path("external"),
                Code::ModeConflict,
                "external is set, but mode is managed",
                "Remove it, or write mode: external.",
            );
        }
        return;
    }
    let mut refused = vec![
        "kubernetesVersion",
        "bundle",
        "recommendedFlags",
        "etcd",
        "controllerManager",
        "scheduler",
    ];
    refused.retain(|name| plane.has(name));
    for name in refused {
        r.problem(
            &plane.path(name),
            Code::ModeConflict,
            format!("{name} is set, but mode is external: khactl does not run the control plane"),
            "Remove it, or write mode: managed.",
        );
    }
    for (name, given) in [
        (
            "apiServer.extraSans",
            !read.api_server.extra_sans.is_empty(),
        ),
        (
            "apiServer.extraArgs",
            !read.api_server.extra_args.is_empty(),
        ),
        ("apiServer.extraEnv", !read.api_server.extra_env.is_empty()),
        ("apiServer.probes", read.api_server.probes.is_some()),
    ] {
        if given {
            r.problem(
                &plane.path(name),
                Code::ModeConflict,
                format!("{name} is set, but mode is external: khactl does not run the API server"),
                "Remove it, and set it in the tool that runs the API server.",
            );
        }
    }
}

pub(super) fn check_component(r: &mut Reader, section: &Fields<'_>, read: &mut ComponentSpec) {
    if leader_lease::ELECTING.contains(&component(section)) {
        leader_election::check_arguments(r, section, |name| read.extra_args.get(name).cloned());
    }
    etcd_profile::check(r, section, read);
}

/// The component that a section of `spec.controlPlane` configures.
pub(super) fn component(section: &Fields<'_>) -> ComponentName {
    match section.path.rsplit('.').next() {
        Some("etcd") => ComponentName::Etcd,
        Some("controllerManager") => ComponentName::KubeControllerManager,
        Some("scheduler") => ComponentName::KubeScheduler,
        _ => ComponentName::KubeApiserver,
    }
}
