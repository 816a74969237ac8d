# An example Prometheus configuration for one khactl cluster. File names are relative to this file.
# For another cluster, add the same jobs under other names, with its own TLS files and the target labels `cluster` and `job`:
# the rules and the dashboard select job="khactl" and job="khactl-etcd".
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  - job_name: khactl
    scheme: https
    tls_config: &tls
      ca_file: khactl-ca.pem
      cert_file: prometheus.pem
      key_file: prometheus.pem
    static_configs: &hosts
      - targets: ["10.77.0.11:9440", "10.77.0.12:9440", "10.77.0.13:9440"]
        labels: {cluster: prod}

  # The agents proxy their components' metrics. In external mode, delete the following jobs.
  - job_name: khactl-etcd
    metrics_path: /metrics/etcd
    scheme: https
    tls_config: *tls
    static_configs: *hosts

  # A witness runs only etcd: if you have one, give these two jobs a list of targets without it.
  - job_name: khactl-kube-scheduler
    metrics_path: /metrics/kube-scheduler
    scheme: https
    tls_config: *tls
    static_configs: *hosts

  - job_name: khactl-kube-controller-manager
    metrics_path: /metrics/kube-controller-manager
    scheme: https
    tls_config: *tls
    static_configs: *hosts
