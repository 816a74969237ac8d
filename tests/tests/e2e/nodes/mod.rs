//! Nodes that khactl runs, with real kubelets and containerd. `make bench-nodes` measures how long things take.

mod access;
mod addons;
mod admin_kubectl;
mod applications;
mod check;
mod components;
mod configuration;
mod disasters;
mod fencing;
mod first_pod;
mod first_site;
mod first_week;
mod host_port;
mod identity;
mod integrations;
mod joining;
mod lifecycle;
mod load_balancer;
mod lost;
mod metrics_server;
mod monitoring;
mod network;
mod one_command;
mod operations;
mod other_users;
mod pools;
mod power;
mod registries;
mod restored_pods;
pub(crate) mod trash;
mod volume_backup;
mod window;

use std::time::Duration;

use khactl_tests::{Cluster, MayFail, NodeFault, Outcome, SOON, built_bundle, bundle_of};

const NODES: [&str; 2] = ["n1", "n2"];
const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "n1", "n2"];

/// The longest that a command which visits every host may take.
const ROLLING: Duration = Duration::from_mins(12);

#[test]
fn bare_hosts_become_nodes_and_run_pods() {
    let cluster = Cluster::boot_with_nodes("nodes", 3, 2, &built_bundle());
    let sections = cluster.node_sections("labels: {site: lab}, apiKeepalive: true");
    cluster.form_from(&(cluster.spec().yaml() + &sections));
    joining::a_token_admits_one_node(&cluster);
    network::deploy(&cluster);
    access::assert_confined(&cluster, "n1");
    joining::labels_and_taints_are_set(&cluster);
    monitoring::nodes_show_everywhere(&cluster);
    admin_kubectl::works_on_a_member_and_not_on_a_node(&cluster, "cp2", "n1");
    components::logs_are_read_on_the_node(&cluster, "n1", "n2");
    components::logs_are_read_on_the_node(&cluster, "cp1", "n2");
    components::a_members_kubelet_log_is_read_from_another(&cluster, "cp1", "cp2");
    network::carries_traffic(&cluster);
    components::api_clients_have_the_keepalive(&cluster, "n1");
    check::passes(&cluster);
    addons::create_claims(&cluster);
    host_port::answers_at_the_nodes_address(&cluster, "n2");
    network::a_killed_agent_restarts_no_container(&cluster);
    network::answers_during(&cluster, "the reboots", MayFail::AT_REBOOTS, || {
        operations::a_node_reboots_if_required(&cluster);
        operations::the_holder_reboots(&cluster);
    });
    addons::are_turned_on_and_off(&cluster, &sections);
    other_users::services_cannot_take_reserved_ports(&cluster, "cp3");
    other_users::create_odd_objects(&cluster, "n2");
    access::remove_and_assert_revoked(&cluster, "n2");
    joining::reset_leaves_nothing(&cluster, "n2");
    network::watches_notice_the_lost_holder(&cluster);
}

#[test]
fn long_a_service_answers_through_a_lost_holder_an_upgrade_a_rotation_and_reboots() {
    let cluster = Cluster::boot_with_nodes("nodeslife", 3, 2, &bundle_of("v1.33.4"));
    cluster.form_from(&(cluster.spec().yaml() + &cluster.node_sections("controlPlane: tainted")));
    cluster.join_nodes();
    network::deploy(&cluster);
    network::carries_traffic(&cluster);
    network::answers_during(
        &cluster,
        "the loss of the VIP's holder",
        MayFail::AT_FAILOVER,
        || {
            let lost = network::watches_notice_the_lost_holder(&cluster);
            network::await_both_directions(&cluster, "http://web");
            cluster.await_silent(&lost);
            cluster.host(&lost).start().expect("a boot");
        },
    );
    network::answers_during(&cluster, "the upgrade", MayFail::AT_MOVES, || {
        lifecycle::upgrade(&cluster);
    });
    network::answers_during(&cluster, "the rotation", MayFail::AT_MOVES, || {
        lifecycle::rotate_cas(&cluster);
    });
    network::answers_during(&cluster, "the reboots", MayFail::AT_REBOOTS, || {
        operations::every_host_reboots(&cluster);
    });
    network::api_servers_reach_extensions(&cluster, &ALL[..3]);
}

/// cp2 stays idle until the restore.
#[test]
fn long_dual_stack_nodes_are_added_to_a_cluster_and_outlive_its_hosts() {
    let cluster = Cluster::boot_with_nodes("nodesdual", 2, 2, &built_bundle());
    let ranges =
        "  network: {podCidr: '10.244.0.0/16,fd44::/56', serviceCidr: '10.96.0.0/12,fd96::/108'}\n";
    cluster
        .init_with("cp1", &(cluster.spec().yaml() + ranges))
        .ok();
    cluster.client_kubeconfig("cp1");
    let sections = format!("{ranges}{}", cluster.node_sections("controlPlane: none"));
    cluster.apply_with(&sections);
    network::await_aggregator_routing(&cluster, "cp1");
    cluster.join_nodes();
    assert_eq!(kubectl(&cluster, "get nodes -o name"), "node/n1\nnode/n2");
    network::deploy(&cluster);
    network::carries_traffic(&cluster);
    network::carries_ipv6(&cluster);
    network::status_reports_its_limits(&cluster);
    operations::a_budget_holds_up_a_rollout(&cluster, &sections);
    operations::maintenance_drains_a_node(&cluster);
    network::api_servers_reach_extensions(&cluster, &["cp1"]);
    lifecycle::nodes_follow_a_restore_in_place(&cluster);
    lifecycle::nodes_follow_a_restore_on_a_clean_host(&cluster);
}

#[test]
fn long_nodes_repair_themselves_and_a_removed_one_stays_out() {
    let cluster = Cluster::boot_with_nodes("nodesheal", 1, 2, &built_bundle());
    let sections = cluster.node_sections("controlPlane: none");
    cluster.form_from(&(cluster.spec().yaml() + &sections));
    cluster.join_nodes();
    cluster.deploy_client_pods();
    cluster.await_client_pods(&NODES);
    components::logs_are_read_on_the_node(&cluster, "n1", "n2");
    components::restarts_keep_the_containers(&cluster, "n1");
    for fault in NodeFault::OF_NETWORK.into_iter().chain(NodeFault::OF_STATE) {
        cluster.survive_node_fault("n2", fault).unwrap();
    }
    configuration::the_cpu_policy_changes(&cluster, &sections);
    configuration::a_failing_kubelet_returns_to_the_old_one(&cluster, &sections);
    identity::a_removed_node_stays_out_until_it_joins_again(&cluster, "n2", "n1");
}

/// cp2 stays idle until the restore.
#[test]
fn long_no_object_disturbs_the_others() {
    let cluster = Cluster::boot_with_nodes("nodesguard", 2, 2, &built_bundle());
    let spec = cluster.spec().yaml() + &cluster.node_sections("controlPlane: tainted");
    cluster.init_with("cp1", &spec).ok();
    cluster.client_kubeconfig("cp1");
    other_users::services_cannot_take_reserved_ports(&cluster, "cp1");
    cluster.join_node("n1", &cluster.node_join_command());
    other_users::create_odd_objects(&cluster, "n1");
    cluster.join_node("n2", &cluster.node_join_command());
    other_users::an_existing_service_is_named_and_can_be_changed(&cluster, "cp1");
    other_users::a_deletion_that_keeps_failing_is_reported(&cluster, "n1");
    other_users::workloads_that_block_the_api_are_deleted(&cluster);
    other_users::a_restore_on_a_clean_host_lists_the_valid_tokens(&cluster);
}

/// Runs `khactl -o json` on cp1 with the words of a line.
fn khactl(cluster: &Cluster, line: &str) -> Outcome {
    let words: Vec<_> = ["-o", "json"].into_iter().chain(line.split(' ')).collect();
    cluster.start("cp1", "khactl", &words).wait(ROLLING)
}

#[track_caller]
fn kubectl(cluster: &Cluster, line: &str) -> String {
    cluster.kubectl_until(&line.split(' ').collect::<Vec<_>>(), SOON * 2)
}

fn await_no_operation(cluster: &Cluster) {
    khactl_tests::until("no operation runs", ROLLING, || {
        let operations = cluster.leaders_status()?.operations;
        operations
            .iter()
            .all(|found| found.state != "running")
            .then_some(())
    });
}
