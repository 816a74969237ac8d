//! The bundle that the spec names: that it is there, the right one, whole, and fits together.

use khactl_host::HostError;
use khactl_host::bundle::{Bundle, DigestCache, Manifest, is_noexec};
use khactl_host::probe::{Probe, Readiness};
use khactl_host::users;
use khactl_model::preflight::BundleVersions;
use khactl_model::spec::ValidSpec;
use khactl_plan::preflight as judge;
use khactl_proto::v1::{Finding, finding::Level};
use std::path::Path;
use std::time::Duration;

use super::{blocking, fine, judged};
use crate::bundle::{IMPORT_HERE, kept_out, will_come};
use crate::error::chain;

/// The bundle cannot be opened.
const MISSING: &str = "KHA1106";
/// It is not there, and comes from the members.
const WILL_COME: &str = "KHA1112";
/// It is not there, and khad may not put it there.
const KEPT_OUT: &str = "KHA1114";
/// Its binaries cannot be executed on this host.
const NOT_EXECUTABLE: &str = "KHA1170";
/// For `etcd --version` on a busy host.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Makes of a bundle that is missing what it is on a host that joins, where a member has one for the processor
/// `member_arch`.
pub(super) async fn excuse(findings: &mut [Finding], spec: &ValidSpec, member_arch: &str) {
    if let Some(directory) = &spec.control_plane.bundle
        && will_come(spec, member_arch).await
    {
        let why = kept_out(Path::new(directory));
        let noexec = noexec(directory, Path::new(directory)).await;
        let noexec = noexec.filter(|_| why.is_none());
        for finding in findings.iter_mut().filter(|f| f.code == MISSING) {
            *finding = noexec
                .clone()
                .unwrap_or_else(|| on_the_way(directory, why.as_deref()));
        }
    }
}

/// Nothing that must be done, unless khad cannot take it in.
fn on_the_way(directory: &str, kept_out: Option<&str>) -> Finding {
    if let Some(why) = kept_out {
        let finding = format!("the bundle {directory} is not on this host, and {why}");
        return blocking("bundle", KEPT_OUT, finding, IMPORT_HERE);
    }
    Finding {
        level: Level::Info.into(),
        check: "bundle".into(),
        finding: format!("the bundle {directory} is not on this host, and will be fetched from a member"),
        cure: "no action is needed: this host fetches the bundle when it joins; you can also run `khactl bundle import` here \
         first"
            .into(),
        code: WILL_COME.into(),
    }
}

pub(crate) async fn findings(spec: &ValidSpec, digests: &DigestCache) -> Vec<Finding> {
    let Some(directory) = &spec.control_plane.bundle else {
        return Vec::new();
    };
    let wrong = |code: &str, text: String| {
        blocking(
            "bundle",
            code,
            text,
            "import the bundle for the spec's version with `khactl bundle import`",
        )
    };
    let bundle = match Bundle::open(directory, digests).await {
        Ok(bundle) => bundle,
        Err(error) => return vec![wrong(MISSING, chain(&error))],
    };
    let declared = spec
        .control_plane
        .kubernetes_version
        .map(|v| v.to_string())
        .unwrap_or_default();
    let holds = &bundle.manifest().kubernetes;
    if *holds != declared {
        return vec![wrong(
            "KHA1107",
            format!(
                "the spec requires Kubernetes {declared}, but the bundle {directory} contains {holds}"
            ),
        )];
    }
    let faults = bundle.verify_all().await;
    let mut findings: Vec<_> = faults
        .iter()
        .map(|error| {
            let code = match error {
                HostError::ProgramAltered { .. } => "KHA1109",
                _ => "KHA1108",
            };
            wrong(code, chain(error))
        })
        .collect();
    if let Some(path) = bundle.closed_to_others().await {
        let path = path.display();
        findings.push(blocking(
            "bundle",
            "KHA1113",
            format!(
                "{path} is not accessible to the users that run the components of the bundle {directory}"
            ),
            &format!("run `chmod o+x {path}`, or use a bundle in another directory"),
        ));
    }
    for program in [
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
    ] {
        if !bundle.manifest().programs.contains_key(program) {
            findings.push(wrong(
                "KHA1108",
                format!("the bundle {directory} does not list {program}"),
            ));
        }
    }
    if findings.is_empty() {
        findings.extend(not_executable(directory, &bundle).await);
    }
    if findings.is_empty() {
        findings.push(fine(
            "bundle",
            format!("Kubernetes {holds}, all binaries match their digests"),
        ));
    }
    let versions = versions(directory, bundle.manifest());
    findings.extend(judge::bundle::judge(&versions).into_iter().map(judged));
    findings
}

async fn noexec(directory: &str, path: &Path) -> Option<Finding> {
    is_noexec(path).await.then(|| {
        blocking(
            "bundle",
            NOT_EXECUTABLE,
            format!(
                "the bundle {directory} cannot be executed: {} is on a file system that is mounted noexec",
                path.display()
            ),
            "remount it with `exec`, or import the bundle elsewhere with `khactl bundle import --store DIR` and set that \
             path in the spec",
        )
    })
}

/// Checks a verified bundle. Running one binary also reveals a security policy or a missing library.
async fn not_executable(directory: &str, bundle: &Bundle) -> Option<Finding> {
    for program in bundle.manifest().programs.values() {
        if let Some(finding) = noexec(directory, &bundle.directory().join(&program.file)).await {
            return Some(finding);
        }
    }
    let etcd = bundle.verify("etcd").await.ok()?.path;
    // The components' users may not exist yet.
    let user = users::lookup("nobody").await.ok()??;
    let command = vec![etcd.display().to_string(), "--version".to_owned()];
    match Probe::exec(command, Some(user.name))
        .run(VERSION_TIMEOUT)
        .await
    {
        Readiness::Ready => None,
        Readiness::NotReady { reason } => Some(blocking(
            "bundle",
            NOT_EXECUTABLE,
            format!("the bundle {directory} cannot be executed: `etcd --version` failed: {reason}"),
            "allow its binaries in this host's security policy (SELinux, AppArmor, fapolicyd), or use a bundle that was built for this host",
        )),
    }
}

fn versions(directory: &str, manifest: &Manifest) -> BundleVersions {
    let programs = manifest.programs.iter();
    BundleVersions {
        directory: directory.to_owned(),
        kubernetes: manifest.kubernetes.clone(),
        etcd: manifest.etcd.clone(),
        programs: programs
            .map(|(name, program)| (name.clone(), program.version.clone()))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use khactl_bundle::host_arch;
    use khactl_model::spec::ClusterSpec;

    use super::*;

    /// What `khactl preflight --join` makes of a bundle that is not in that directory, and of something else.
    async fn excused(directory: &Path) -> [Finding; 2] {
        let spec = format!(
            "apiVersion: khactl.io/v1alpha1\n\
             kind: Cluster\n\
             metadata: {{name: prod}}\n\
             spec:\n\
             \x20 vip: {{addresses: [10.77.0.100/24]}}\n\
             \x20 controlPlane: {{kubernetesVersion: v1.20.2, bundle: {}}}\n",
            directory.display()
        );
        let spec = ClusterSpec::parse(&spec).unwrap_or_else(|problems| panic!("{problems}"));
        let mut findings = [
            blocking("bundle", MISSING, "no manifest", "put it there"),
            blocking("ports", "KHA1105", "taken", "free it"),
        ];
        excuse(&mut findings, &spec, host_arch()).await;
        findings
    }

    #[tokio::test]
    async fn a_bundle_that_comes_from_the_members_blocks_nothing_and_anything_else_does() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("bundle");
        let [bundle, port] = excused(&directory).await;
        assert_eq!(
            (bundle.level(), bundle.code.as_str()),
            (Level::Info, WILL_COME)
        );
        assert!(
            bundle.finding.contains(&directory.display().to_string()),
            "{bundle:?}"
        );
        assert_eq!(
            (port.level(), port.code.as_str()),
            (Level::Blocking, "KHA1105")
        );
    }

    #[tokio::test]
    async fn a_bundle_that_khad_may_not_put_into_its_place_blocks_a_join() {
        let [bundle, _] = excused(Path::new("/proc/sys/khactl/v1.20.2")).await;
        assert_eq!(
            (bundle.level(), bundle.code.as_str()),
            (Level::Blocking, KEPT_OUT)
        );
        assert!(bundle.finding.contains("may not write"), "{bundle:?}");
        assert!(bundle.cure.contains("--store"), "{bundle:?}");
    }
}
