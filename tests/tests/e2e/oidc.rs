//! Logins with ID tokens of npm's oidc-provider, which runs in the lab's client.

use khactl_tests::{Cluster, Outcome, Running, SOON, SPEC, repository, until};
use serde_json::{Value, json};

pub(crate) const CERTIFICATES: &str = "/etc/khactl/provider";
pub(crate) const KUBECONFIG: &str = "/etc/khactl/oidc.conf";
const UNREACHABLE: &str = "KHA3229";

#[test]
fn long_a_token_gets_the_rights_of_its_group_and_never_a_system_name() {
    let cluster = Cluster::boot("e2eoidc", 1);
    let address = cluster.lab().client().address().to_string();
    let url = format!("https://{address}:8443");
    let ca = provider(&cluster, &["certificates", &address, CERTIFICATES])
        .wait(SOON)
        .ok();
    let mut issuer = json!({"issuer": url, "audiences": ["kubernetes"], "ca": ca});
    let login = |client: &str, user: &str| {
        provider(&cluster, &["login", &url, CERTIFICATES, client, user])
            .wait(SOON)
            .ok()
    };
    let apply = |issuer: &Value| {
        cluster.write("cp1", SPEC, &spec(&cluster, issuer));
        let mut command = vec!["config", "apply", "-f", SPEC];
        command.extend(issuer.is_null().then_some("--yes"));
        cluster.khactl("cp1", &command)
    };

    cluster.step("the control plane starts and restarts while the issuer is down");
    cluster.form_from(&spec(&cluster, &issuer));
    cluster.await_problem_about(UNREACHABLE, &url);
    issuer["audiences"] = json!(["kubernetes", "dashboard"]);
    apply(&issuer).ok();
    cluster.kubectl_until(
        &[
            "create",
            "clusterrolebinding",
            "dev",
            "--clusterrole=system:node",
            "--group=oidc:dev",
        ],
        SOON,
    );
    let server = provider(&cluster, &["serve", &url, CERTIFICATES]);
    assert!(
        server.shows(SOON, |line| line == "listening"),
        "{}",
        server.wait(SOON)
    );
    cluster.await_no_problem(UNREACHABLE);

    cluster.step("the kubeconfig calls kubelogin, and has no credential");
    let text = cluster.run("cp1", "khactl", &["kubeconfig", "--oidc"]).ok();
    assert!(text.contains(&format!("--oidc-issuer-url={url}")), "{text}");
    assert!(
        text.contains("--oidc-client-id=kubernetes") && !text.contains("client-key"),
        "{text}"
    );
    cluster.write("client", KUBECONFIG, &text);

    cluster.step("a token has the rights of its group, and none with another audience");
    let ann = login("kubernetes", "ann,dev");
    let masters = login("kubernetes", "bob,system:masters");
    await_user(&cluster, &ann, "oidc:ann");
    kubectl(&cluster, &ann, &["get", "--raw=/api/v1/pods"]).ok();
    assert_denied(&cluster, &masters, "Forbidden");
    assert_denied(&cluster, &login("kubernetes", "eve"), "Forbidden");
    assert_denied(&cluster, &login("other", "ann,dev"), "Unauthorized");

    cluster.step("without prefixes, tokens with system names are rejected");
    issuer["usernamePrefix"] = json!("");
    issuer["groupsPrefix"] = json!("");
    apply(&issuer).ok();
    await_user(&cluster, &ann, "ann");
    assert_denied(&cluster, &masters, "Unauthorized");
    assert_denied(
        &cluster,
        &login("kubernetes", "system:kube-scheduler"),
        "Unauthorized",
    );

    cluster.step("a damaged CA is refused, and removing the section disables logins");
    issuer["ca"] = json!("-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----");
    apply(&issuer).refused_with("KHA1003");
    apply(&Value::Null).ok();
    until("the token is rejected", SOON, || {
        kubectl(&cluster, &ann, &["get", "--raw=/api"])
            .stderr
            .find("Unauthorized")
    });
    cluster
        .khactl("cp1", &["kubeconfig", "--oidc"])
        .refused_with("KHA2053");
}

fn spec(cluster: &Cluster, issuer: &Value) -> String {
    let plain = cluster.spec().yaml();
    format!(
        "{plain}    apiServer: {{extraArgs: {{anonymous-auth: 'false'}}}}\n  authentication: {{oidc: {issuer}}}\n"
    )
}

pub(crate) fn provider(cluster: &Cluster, arguments: &[&str]) -> Running {
    let script = repository().join("scripts/harness/oidc");
    cluster.start("client", script.to_str().unwrap(), arguments)
}

/// With a token, kubectl does not call the kubeconfig's plug-in.
fn kubectl(cluster: &Cluster, token: &str, arguments: &[&str]) -> Outcome {
    let options = ["--kubeconfig", KUBECONFIG, "--token", token.trim()];
    cluster.kubectl(&[&options[..], arguments].concat())
}

#[track_caller]
pub(crate) fn await_user(cluster: &Cluster, token: &str, user: &str) {
    until(&format!("the token's user is {user}"), SOON, || {
        let outcome = kubectl(
            cluster,
            token,
            &["auth", "whoami", "-o=jsonpath={.status.userInfo.username}"],
        );
        (outcome.stdout.trim() == user).then_some(())
    });
}

#[track_caller]
fn assert_denied(cluster: &Cluster, token: &str, reason: &str) {
    let outcome = kubectl(cluster, token, &["get", "--raw=/api/v1/pods"]);
    assert!(outcome.stderr.contains(reason), "{outcome}");
}
