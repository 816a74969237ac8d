//! The codes of the metrics-server add-on and of `khactl kubectl`.

sections! {
    "KHA486x: metrics-server and kubectl",
    "" {
        NO_METRICS_SERVER = "KHA4860",
            "Advisory: the cluster has `spec.nodes` and no metrics-server, so `kubectl top` and autoscaling do not work.",
            "Add [`metricsServer: {}`](getting-started/workers.md#metrics-server) to `spec.addons`, or `metricsServer: {enabled: false}` to decline.";
        METRICS_API_NOT_REGISTERED = "KHA4861",
            "Advisory: metrics-server has no available Pod, so the metrics API is not registered.",
            "Wait for its Pods to start. KHA3214 or KHA3215 names the cause if they do not.";
        METRICS_API_HAS_OTHER_OWNER = "KHA4862",
            "Advisory: the metrics-server add-on is not installed, because the cluster has another one.",
            "Delete the other one, or disable the add-on.";
        KUBECTL_NEEDS_MEMBER = "KHA4870",
            "`khactl kubectl` was run on a host that is not a member, such as a node, or with `--endpoint`.",
            "Run it on a control-plane host, or use your own kubectl with `khactl kubeconfig`.";
        KUBECTL_NOT_STARTED = "KHA4871",
            "The bundle's kubectl cannot be started on this host.",
            "Import the bundle again, or use another control-plane host.";
    }
}
