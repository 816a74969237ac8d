//! Why an object was not applied or pruned, and what each role may read about it.
//!
//! The API server's messages and field paths can quote the manifest. They only select among the words in this file for a reason, and
//! are never copied into one.

use khactl_model::manifests::ObjectRef;

use crate::api::Cause;
use crate::{ApiError, pod_security};

/// A transient error counts as a failure after this long.
const GRACE_MS: u64 = 60_000;
/// A Job, or the deletion of a Namespace or a CustomResourceDefinition, often takes minutes.
const WAITING_MS: u64 = 600_000;
/// The API server may quote a whole Pod template.
const DETAIL_CHARS_MAX: usize = 500;
const CORRECT: &str = "correct the object's declaration";

/// The API has no cause type for an immutable field, and each kind has its own wording.
const IMMUTABLE: [&str; 5] = [
    "is immutable",
    "may not change",
    "cannot change roleRef",
    "Forbidden: updates to ",
    "may not be changed",
];

/// Field names of the built-in kinds. Any other part of a path may be a map key from the manifest.
const FIELD_NAMES: &str = "accessModes affinity annotations args binaryData caBundle clientConfig clusterIP clusterIPs command \
    completions containerPort containers conversion data egress env envFrom failurePolicy finalizers group host image imagePullPolicy \
    ingress initContainers jobTemplate key labels limits livenessProbe matchExpressions matchLabels matchPolicy metadata mountPath name names \
    namespace namespaceSelector nodePort nodeSelector objectSelector parallelism parameters path podSelector port ports \
    priorityClassName protocol provisioner readinessProbe replicas requests resources restartPolicy roleRef rules schedule schema scope \
    securityContext selector service serviceAccountName spec storageClassName strategy subjects suspend targetPort template \
    tolerations type updateStrategy value valueFrom versions volumeClaimTemplates volumeMounts volumes webhook webhooks";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// The API does not answer.
    Outage,
    /// May resolve itself, as when a CRD is not established yet or a webhook's Pod is starting.
    Transient,
    /// The object is being deleted, or is a Job that still runs.
    Waiting,
    /// Persists until the manifest or the object changes.
    Permanent,
    /// Persists until the object is deleted.
    Immutable,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReconcileError {
    pub(super) class: Class,
    /// In khactl's own words, for every role.
    pub(super) reason: String,
    pub(super) advice: String,
    /// The original message, for admins.
    quoted: Option<String>,
}

impl From<ApiError> for ReconcileError {
    fn from(error: ApiError) -> Self {
        use Class::{Immutable, Outage, Permanent, Transient};
        let text = error.to_string();
        let check_status = "check the API servers in `khactl status`";
        let is_immutable =
            |cause: &Cause| IMMUTABLE.iter().any(|words| cause.message.contains(words));
        let causes = error.causes();
        let found = match error.code() {
            None if matches!(error, ApiError::Unreachable(_)) => {
                Self::new(Outage, "the API does not answer", check_status)
            }
            None if matches!(error, ApiError::Unreadable(_)) => Self::new(
                Transient,
                "khactl cannot read the API's answer",
                "check the object with kubectl, and the APIService of its group",
            ),
            Some(422) if !causes.is_empty() => {
                // Deleting the object would not help while another field is invalid too.
                let Some(invalid) = causes.iter().find(|cause| !is_immutable(cause)) else {
                    return Self::new(
                        Immutable,
                        format!(
                            "the change to {} is not possible, because the field is immutable",
                            schema_path(&causes[0].field)
                        ),
                        "undo the change, or delete the object with kubectl so that khactl creates it again",
                    );
                };
                Self::new(Permanent, describe(invalid), CORRECT)
            }
            // How server-side apply reports these two.
            Some(500) if text.contains("failed to create typed patch object") => Self::new(
                Permanent,
                "it has an unknown field or a value of the wrong type",
                CORRECT,
            ),
            Some(500) if text.contains("failed calling webhook") => Self::new(
                Transient,
                "an admission webhook does not answer",
                "check the webhook's Pods, and that the API servers reach them",
            ),
            Some(413) => Self::new(Permanent, "it is too large", CORRECT),
            None | Some(400 | 405 | 415 | 422) => Self::new(
                Permanent,
                "the API server or an admission webhook rejects it",
                CORRECT,
            ),
            Some(403) if pod_security::is_refusal(&error) => Self::new(
                Permanent,
                "Pod Security refuses it",
                pod_security::advice("NAMESPACE"),
            ),
            Some(403) => Self::new(
                Transient,
                "the API server forbids it",
                "check the admission policies and quotas that apply to it",
            ),
            Some(404) => Self::new(
                Transient,
                "something that it requires does not exist",
                "check its namespace and its kind",
            ),
            Some(409) => Self::new(
                Transient,
                "another client changed it at the same time",
                "check which controller writes to it",
            ),
            Some(code) => Self::new(
                Transient,
                format!("the API server answers with HTTP status {code}"),
                check_status,
            ),
        };
        found.quoting(text)
    }
}

impl ReconcileError {
    pub(super) fn new(class: Class, reason: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            class,
            reason: reason.into(),
            advice: advice.into(),
            quoted: None,
        }
    }

    pub(super) fn unreadable(why: impl std::fmt::Display) -> Self {
        let reason = "the stored set cannot be read";
        Self::new(Class::Permanent, reason, "apply the set again")
            .quoting(format!("{reason}: {why}"))
    }

    pub(super) fn finalizing(reason: &str) -> Self {
        Self::new(
            Class::Waiting,
            reason,
            "check the controllers that its finalizers name",
        )
    }

    fn quoting(self, text: String) -> Self {
        Self {
            quoted: Some(text),
            ..self
        }
    }

    pub(super) fn has_failed(&self, lasted_ms: u64) -> bool {
        match self.class {
            Class::Outage => false,
            Class::Transient => lasted_ms >= GRACE_MS,
            Class::Waiting => lasted_ms >= WAITING_MS,
            Class::Permanent | Class::Immutable => true,
        }
    }

    /// One bounded line for admins, without the values that the API server quotes of a Secret.
    pub(super) fn detail(&self, object: &ObjectRef) -> String {
        let mut text = self.quoted.as_deref().unwrap_or(&self.reason);
        if object.kind == "Secret" {
            for quote in [", got ", ", error found in "] {
                text = text.split_once(quote).map_or(text, |(before, _)| before);
            }
        }
        one_line(text)
    }
}

pub(super) fn one_line(text: &str) -> String {
    let chars: Vec<char> = text
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    if chars.len() <= DETAIL_CHARS_MAX {
        return chars.into_iter().collect();
    }
    // Keep the tail, which has the cause.
    let (head, tail) = (
        &chars[..DETAIL_CHARS_MAX / 2],
        &chars[chars.len() - DETAIL_CHARS_MAX / 2..],
    );
    head.iter().chain(&['…']).chain(tail).collect()
}

fn describe(cause: &Cause) -> String {
    let fault = match cause.reason.as_str() {
        "FieldValueRequired" => "is required",
        "FieldValueDuplicate" => "has a duplicate value",
        "FieldValueNotSupported" => "has an unsupported value",
        "FieldValueNotFound" => "refers to something that does not exist",
        "FieldValueForbidden" => "is not allowed",
        "FieldValueTooLong" | "FieldValueTooMany" => "is too long",
        "FieldValueTypeInvalid" => "has the wrong type",
        _ => "is invalid",
    };
    format!("{} {fault}", schema_path(&cause.field))
}

/// A path without its subscripts, up to its first part that is not in [`FIELD_NAMES`].
pub(super) fn schema_path(path: &str) -> String {
    let mut pieces = path.split('[');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    plain.extend(pieces.filter_map(|piece| Some(piece.rsplit_once(']')?.1)));
    let mut names: Vec<&'static str> = Vec::new();
    for part in plain.trim_start_matches('.').split('.') {
        match FIELD_NAMES.split(' ').find(|name| *name == part) {
            Some(name) => names.push(name),
            None if names.is_empty() => return "a field".to_owned(),
            None => return format!("a field in {}", names.join(".")),
        }
    }
    names.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> ObjectRef {
        ObjectRef {
            api_version: "v1".into(),
            kind: "Secret".into(),
            namespace: String::new(),
            name: "s".into(),
        }
    }

    fn rejected(code: u16, field: &str, message: &str) -> ReconcileError {
        let causes = vec![Cause {
            reason: message.into(),
            field: field.into(),
            message: message.into(),
        }];
        ApiError::Rejected {
            code,
            message: message.into(),
            causes,
        }
        .into()
    }

    #[test]
    fn a_reason_copies_nothing_from_the_answer() {
        for (field, shown) in [
            (
                "spec.containers[0].env[1].value",
                "spec.containers.env.value",
            ),
            (".webhooks[name=\"a.canary\"].rules", "webhooks.rules"),
            ("data[a].canary[b]", "a field in data"),
            (".data.canary", "a field in data"),
            ("canary", "a field"),
            ("", "a field"),
        ] {
            assert_eq!(
                rejected(422, field, "canary").reason,
                format!("{shown} is invalid")
            );
            for code in 400..600 {
                let error = rejected(code, field, "canary");
                assert!(!error.reason.contains("canary") && !error.advice.contains("canary"));
                assert_eq!(error.detail(&secret()), "canary");
            }
        }
    }

    #[test]
    fn a_detail_is_bounded_keeps_its_end_and_quotes_no_secret() {
        let detail = |message: &str| rejected(422, "data", message).detail(&secret());
        assert_eq!(
            detail(".data.pin: expected string, got &value{123456}"),
            ".data.pin: expected string"
        );
        let long = detail(&format!("{}\n: too long", "é".repeat(5_000)));
        assert!(
            long.chars().count() == 501 && long.ends_with(" : too long"),
            "{long}"
        );
        assert_eq!(
            detail("Invalid value: {\"a\": 1}: field is immutable"),
            "the change to data is not possible, because the field is immutable"
        );
    }
}
