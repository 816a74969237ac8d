//! What an outside client of a Service at the VIP sees of a lost holder, and of a lost node with one of the Service's two Pods.

use anyhow::Result;
use khactl_tests::{Cluster, built_bundle, with_service_ports};

use crate::row;

pub(crate) fn measure(rounds: usize) -> Result<()> {
    let cluster = Cluster::boot_with_nodes("benchvip", 3, 2, &built_bundle());
    let spec = with_service_ports(&cluster.spec().profile("lan").yaml(), &[80]);
    cluster.form_from(&(spec + &cluster.node_sections("controlPlane: tainted")));
    cluster.join_nodes();
    cluster.deploy_shop();
    let restore = |host: &str| -> Result<()> {
        cluster.await_node(host, "is not ready", |node| node.state != "ready");
        cluster.host(host).start()?;
        cluster.await_ready(3);
        cluster.await_nodes(&[host]);
        cluster.await_shop();
        Ok(())
    };
    let (mut outages, mut failures, mut delays) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        cluster.await_whole_lease(3);
        let (holder, traffic) = cluster.shop_traffic_at_holder_loss();
        cluster.step(&format!("{holder} is lost: {traffic:.2?}"));
        outages.push(traffic.outage.as_secs_f64());
        restore(&holder)?;

        let traffic = cluster.shop_traffic_at_node_loss("n2");
        cluster.step(&format!("n2 is lost: {traffic:.2?}"));
        failures.push(f64::from(u32::try_from(traffic.failed)?));
        delays.push(traffic.slowest.as_secs_f64());
        restore("n2")?;
    }
    row(
        "A Service at the VIP is silent after losing the holder",
        outages,
        0.5,
        "s",
    );
    let subject = "a Service at the VIP after losing a node with one of its two Pods";
    row(
        &format!("Failed connections to {subject}"),
        failures,
        0.0,
        "connections",
    );
    row(
        &format!("The slowest request to {subject}"),
        delays,
        1.0,
        "s",
    );
    Ok(())
}
