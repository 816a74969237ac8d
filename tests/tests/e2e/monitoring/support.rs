//! The support bundle, with canaries in the spec and in the logs.

use khactl_tests::Cluster;

pub(crate) fn check(cluster: &Cluster, host: &str, lost: &[&str]) {
    let mut reachable = cluster.names();
    reachable.retain(|name| !lost.contains(&name.as_str()));
    let token = cluster.token(host, &[]);
    let key = cluster.sh(host, "cat /var/lib/khactl/pki/khad/admin.key");
    let planted = format!(
        "planted c4nary-environment c4nary-password c4nary-in-path https://bob:c4nary-other@example.org/?a=c4nary {token}\n{key}\n"
    );
    for name in &reachable {
        cluster.write(name, "planted", &planted);
        cluster.sh(
            name,
            "cat /etc/khactl/planted >>/var/log/khactl/kube-scheduler.log",
        );
    }
    let script = "cd $(mktemp -d -p /run/khactl); khactl support-bundle --out bundle.tar.gz >&2; tar -tzf bundle.tar.gz; tar -xzOf bundle.tar.gz";
    let content = cluster.sh(host, script);
    for secret in [
        "c4nary",
        "PRIVATE KEY",
        key.lines().nth(1).unwrap(),
        token.split('.').nth(1).unwrap(),
    ] {
        let leaked = content.lines().find(|line| line.contains(secret));
        assert_eq!(leaked, None, "{secret}");
    }
    let logs = reachable.iter().flat_map(|name| {
        ["khad", "khavip", "etcd", "kube-apiserver"].map(|log| format!("/hosts/{name}/{log}.log\n"))
    });
    let missing = lost.iter().map(|name| format!("the logs of {name}: "));
    let others = [
        "/status.json\n",
        "/events.json\n",
        "/cluster.yaml\n",
        "planted [redacted]",
        "API_TOKEN",
    ]
    .map(str::to_owned);
    for expected in logs.chain(missing).chain(others) {
        assert!(content.contains(&expected), "{expected}");
    }
}
