//! A company's site, which uses several features at once: a routed VIP, its own CA, and OIDC.

use std::path::Path;

use khactl_lab::{LabOptions, Routing, VIP};
use khactl_tests::{
    BundleCopy, Cluster, MayFail, SOON, SPEC, Share, binaries_dir, built_bundle, bundle_of,
    bundle_versions, now_ms,
};
use serde_json::json;

use crate::company_ca::Company;
use crate::oidc::{self, CERTIFICATES, provider};

const HOSTS: usize = 3;

#[test]
fn a_routed_vip_with_a_company_ca_survives_the_loss_of_its_holder() {
    let company = boot("e2esite", &built_bundle());
    let cluster = &company.cluster;
    form(&company, "");
    assert_trust(&company, "cp1", "first");

    let holder = cluster.await_whole_lease(HOSTS);
    let waiting = cluster.idle_clients(&[(VIP, 6443).into()], 3);
    cluster.serves_during("the loss of the holder", MayFail::AT_FAILOVER, || {
        cluster.host(&holder).kill().expect("a power cut");
        waiting.await_reset();
    });
    cluster.await_silent(&holder);
    assert_trust(&company, &cluster.holder(), "first");
}

#[test]
fn long_a_site_keeps_its_routes_ca_and_logins_through_a_rotation_an_upgrade_and_a_restore() {
    let company = boot("e2esitelife", &bundle_of("v1.33.4"));
    let cluster = &company.cluster;
    let address = cluster.lab().client().address().to_string();
    let url = format!("https://{address}:8443");
    let ca = provider(cluster, &["certificates", &address, CERTIFICATES])
        .wait(SOON)
        .ok();
    let server = provider(cluster, &["serve", &url, CERTIFICATES]);
    assert!(
        server.shows(SOON, |line| line == "listening"),
        "{}",
        server.wait(SOON)
    );
    let (share, issuer) = (
        Share::new(cluster),
        json!({"issuer": url, "audiences": ["kubernetes"], "ca": ca}),
    );
    form(
        &company,
        &format!("  authentication: {{oidc: {issuer}}}\n{}", share.spec("")),
    );
    let assert_works = |member: &str, intermediate: &str| {
        assert_trust(&company, member, intermediate);
        cluster.write(
            "client",
            oidc::KUBECONFIG,
            &cluster.sh(member, "khactl kubeconfig --oidc"),
        );
        let token = provider(cluster, &["login", &url, CERTIFICATES, "kubernetes", "ann"])
            .wait(SOON)
            .ok();
        oidc::await_user(cluster, &token, "oidc:ann");
    };
    assert_works("cp1", "first");
    cluster.put("kept-first");

    company.sh(
        "cp1",
        "khactl certs csr kubernetes >second.csr; intermediate second 700",
    );
    cluster.serves_during("the rotation", MayFail::AT_MOVES, || {
        for command in [
            "rotate-ca kubernetes --certificate second.pem",
            "continue",
            "continue --drop",
        ] {
            company.khactl("cp1", &format!("certs {command}")).ok();
            cluster.client_kubeconfig("cp1");
        }
    });
    assert_works("cp1", "second");

    let next = BundleCopy::make();
    cluster.serves_during("the upgrade", MayFail::AT_MOVES, || {
        company
            .khactl(
                "cp1",
                &format!("upgrade apply --yes --bundle {}", next.path()),
            )
            .ok();
        company.khactl("cp1", "upgrade finalize --yes").ok();
    });
    assert_works("cp1", "second");

    cluster.step("a clean host behind the other router restores the cluster");
    cluster.put("kept-last");
    cluster.await_restorable("cp1", now_ms());
    cluster.lose_all_hosts("cp2");
    company
        .khactl(
            "cp2",
            &format!("backup restore {} --yes", share.reading(&share.target())),
        )
        .ok();
    assert_eq!(cluster.config_maps("kept-"), ["kept-first", "kept-last"]);
    assert_eq!(
        cluster.await_leaders_status().kubernetes_version,
        bundle_versions().0
    );
    assert_works("cp2", "second");
}

fn boot(name: &str, bundle: &Path) -> Company {
    let options = LabOptions {
        hosts: HOSTS,
        routing: Some(Routing::default()),
        binaries_dir: Some(binaries_dir()),
        ..LabOptions::default()
    };
    Company::new(Cluster::boot_lab(name, bundle, options))
}

fn form(company: &Company, sections: &str) {
    let cluster = &company.cluster;
    cluster.write("cp1", SPEC, &(cluster.spec().yaml() + sections));
    company.sh("cp1", "company");
    company
        .khactl(
            "cp1",
            &format!("init -f {SPEC} --ca-certificate first.pem --ca-key first.key"),
        )
        .ok();
    cluster.join_all_others();
}

/// A client that trusts only the root is served at the VIP, and another client of the company's issuing CA is not.
fn assert_trust(company: &Company, member: &str, intermediate: &str) {
    company.sh(
        member,
        &format!("admin admin.pem; cat {intermediate}.crt issuing.crt root.crt >active.pem; openssl verify -CAfile active.pem admin.pem"),
    );
    company.sh("client", &format!("verify_with_root https://{VIP}:6443"));
    assert_eq!(
        company.sh(
            "client",
            &format!("code sibling.pem https://{VIP}:6443/api")
        ),
        "401"
    );
}
