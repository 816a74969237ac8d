//! A running cluster is reconfigured in place: its names and addresses, and its components.

mod addresses;
mod components;

use khactl_tests::{Cluster, MayFail, Outcome, SOON, SPEC};

const VIP: &str = "10.77.0.100";

#[test]
fn long_three_hosts_change_their_names_addresses_and_components_and_keep_their_data() {
    let cluster = Cluster::boot("e2ereconf", 3);
    let mut spec = Spec::default();
    cluster.write("cp1", SPEC, &spec.yaml(&cluster));
    cluster
        .khactl("cp1", &["init", "-f", SPEC, "--no-wait"])
        .ok();
    let token = cluster.token("cp1", &["--uses", "2"]);
    cluster.join_at_once(&cluster.names()[1..], "cp1", &token);
    cluster.client_kubeconfig("cp1");
    cluster.await_ready(3);
    cluster.put("kept");

    cluster.serves_during("a rollout", MayFail::AT_MOVES, || {
        components::invalid_changes_restart_nothing(&cluster);
        components::one_rollout_configures_the_api_servers(&cluster, &mut spec);
        components::a_file_cannot_drop_a_key_in_use(&cluster, &spec);
    });
    addresses::the_vip_and_the_names_change_without_a_restart(&cluster, &mut spec);
    addresses::the_leader_moves(&cluster);
    addresses::the_last_host_moves(&cluster);
}

#[test]
fn the_only_host_moves_and_keeps_its_data_and_files() {
    let cluster = Cluster::boot("e2emove", 1);
    cluster.form_from(&components::audited().yaml(&cluster));
    cluster.put("kept");
    addresses::renumber(&cluster, "cp1", "10.77.0.11", "10.77.0.21");
    addresses::await_moved(&cluster, "cp1", "10.77.0.21");
    cluster.assert_there(&["kept"]);
    components::assert_audited(&cluster, "cp1");
}

/// The parts of the spec that these tests change, in YAML's flow style.
#[derive(Debug, Clone)]
struct Spec {
    vip: &'static str,
    sans: &'static str,
    arguments: String,
    environment: &'static str,
    files: String,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            vip: VIP,
            sans: "old.example.org",
            arguments: String::new(),
            environment: "",
            files: String::new(),
        }
    }
}

impl Spec {
    /// The cluster's name is a number unless kubeconfigs quote it.
    fn yaml(&self, cluster: &Cluster) -> String {
        let Self {
            vip,
            sans,
            arguments,
            environment,
            files,
        } = self;
        let plain = cluster.spec().vip(&format!("{vip}/24")).yaml();
        let (_, body) = plain.split_once("spec:\n").expect("a spec");
        format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: '2025'}}\nspec:\n{body}    \
             apiServer: {{extraSans: [{sans}], extraArgs: {{{arguments}}}, extraEnv: {{{environment}}}}}\n  files: {{{files}}}\n  \
             security: {{encryptSecrets: false}}\n"
        )
    }

    #[track_caller]
    fn config(&self, cluster: &Cluster, command: &[&str]) -> Outcome {
        cluster.write("cp2", SPEC, &self.yaml(cluster));
        cluster.khactl("cp2", &[&["config"], command, &["-f", SPEC]].concat())
    }
}

/// Reads the test's ConfigMap from one server.
#[track_caller]
fn await_answer(cluster: &Cluster, address: &str, options: &[&str]) {
    let server = format!("https://{address}:6443");
    let arguments = [
        &["--server", &server],
        options,
        &["get", "configmap", "kept"],
    ]
    .concat();
    cluster.kubectl_until(&arguments, SOON);
}
