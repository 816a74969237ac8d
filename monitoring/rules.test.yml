# Unit tests of rules.yml: `promtool test rules monitoring/rules.test.yml`. The clock starts at timestamp 0.
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  - name: KhactlHostDown fires
    interval: 1m
    input_series:
      - {series: 'up{cluster="prod", job="khactl", instance="cp1"}', values: 0x5}
    alert_rule_test:
      - alertname: KhactlHostDown
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod, job: khactl, instance: cp1}
            exp_annotations:
              summary: A control-plane host is down
              description: Prometheus cannot scrape the agent at cp1.
              runbook_url: docs/recovering/runbooks.md#khactlhostdown

  - name: KhactlHostDown skips only the host in maintenance
    interval: 15s
    input_series:
      - {series: 'up{cluster="prod", job="khactl", instance="a1"}', values: 1 0x80}
      - {series: 'up{cluster="prod", job="khactl", instance="a2"}', values: 1 0x80}
      - {series: 'khactl_host_info{cluster="prod", instance="a1", host="cp1"}', values: 1 stale}
      - {series: 'khactl_host_info{cluster="prod", instance="a2", host="cp2"}', values: 1 stale}
      - {series: 'khactl_host_planned_downtime{cluster="prod", instance="a3", host="cp1"}', values: 1x80}
      - {series: 'khactl_host_planned_downtime{cluster="prod", instance="a3", host="cp2"}', values: 0x80}
    alert_rule_test:
      - alertname: KhactlHostDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod, job: khactl, instance: a2}
            exp_annotations:
              summary: A control-plane host is down
              description: Prometheus cannot scrape the agent at a2.
              runbook_url: docs/recovering/runbooks.md#khactlhostdown

  - name: KhactlNodesUnavailable fires alone, and not for maintenance
    interval: 15s
    input_series:
      - {series: 'khactl_nodes{cluster="prod", instance="cp1", state="silent"}', values: 2x60}
      - {series: 'khactl_nodes{cluster="prod", instance="cp1", state="maintenance"}', values: 1x60}
      - {series: 'khactl_problems{cluster="prod", instance="cp1", code="KHA4501"}', values: 2x60}
      - {series: 'khactl_problems{cluster="prod", instance="cp1", code="KHA4600"}', values: 1x60}
    alert_rule_test:
      - alertname: KhactlProblem
        eval_time: 12m
      - alertname: KhactlNodesUnavailable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, state: silent}
            exp_annotations:
              summary: Nodes are unavailable
              description: At least one node has been silent for five minutes.
              runbook_url: docs/recovering/runbooks.md#khactlnodesunavailable

  - name: KhactlHostImpaired fires alone, across a change of leader, and not for maintenance
    interval: 15s
    input_series:
      - {series: 'khactl_host_impaired{cluster="prod", instance="a1", host="cp1", cause="disk"}', values: 1x4 stale}
      - {series: 'khactl_host_impaired{cluster="prod", instance="a2", host="cp1", cause="disk"}', values: _x7 1x60}
      - {series: 'khactl_host_impaired{cluster="prod", instance="a2", host="cp1", cause="cpu"}', values: 0x60}
      - {series: 'khactl_host_impaired{cluster="prod", instance="a2", host="cp3", cause="cpu"}', values: 1x60}
      - {series: 'khactl_host_info{cluster="prod", instance="a3", host="cp3"}', values: 1x60}
      - {series: 'khactl_host_planned_downtime{cluster="prod", instance="a2", host="cp3"}', values: 1x60}
      - {series: 'khactl_problems{cluster="prod", instance="a2", code="KHA3110"}', values: 1x60}
    alert_rule_test:
      - alertname: KhactlProblem
        eval_time: 12m
      - alertname: KhactlHostImpaired
        eval_time: 2m30s
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, host: cp1, cause: disk}
            exp_annotations:
              summary: A control-plane host is impaired
              description: "cp1 works much worse than the other hosts. Cause: disk."
              runbook_url: docs/recovering/runbooks.md#khactlhostimpaired

  - name: KhactlLinkImpaired fires while the kind of fault changes, and not for the links of a dead host
    interval: 15s
    input_series:
      - {series: 'khactl_link_state{cluster="prod", instance="a1", from="cp1", to="cp2", state="lossy"}', values: 1x4 stale}
      - {series: 'khactl_link_state{cluster="prod", instance="a1", from="cp1", to="cp2", state="slow"}', values: _x5 1x60}
      - {series: 'khactl_link_state{cluster="prod", instance="a1", from="cp1", to="cp3", state="ok"}', values: 1x60}
      - {series: 'khactl_link_state{cluster="prod", instance="a1", from="cp3", to="cp1", state="unknown"}', values: 1x60}
      - {series: 'khactl_problems{cluster="prod", instance="a1", code="KHA3111"}', values: 1x60}
      - {series: 'khactl_link_state{cluster="test", instance="b1", from="cp1", to="cp2", state="down"}', values: 1x60}
    alert_rule_test:
      - alertname: KhactlProblem
        eval_time: 12m
      - alertname: KhactlLinkImpaired
        eval_time: 2m30s
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, from: cp1, to: cp2}
            exp_annotations:
              summary: A link between two members is impaired
              description: The link from cp1 to cp2 is down, slow or lossy, drops large packets or blocks a port.
              runbook_url: docs/recovering/runbooks.md#khactllinkimpaired

  - name: KhactlGatewayLost fires alone
    interval: 15s
    input_series:
      - {series: 'khactl_host_gateway_reachable{cluster="prod", instance="a2", host="cp1"}', values: 0x60}
      - {series: 'khactl_host_gateway_reachable{cluster="prod", instance="a2", host="cp2"}', values: 1x60}
      - {series: 'khactl_problems{cluster="prod", instance="a2", code="KHA3112"}', values: 1x60}
    alert_rule_test:
      - alertname: KhactlProblem
        eval_time: 12m
      - alertname: KhactlGatewayLost
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, host: cp1}
            exp_annotations:
              summary: A host has lost its gateway
              description: cp1 does not reach its gateway, so clients behind it cannot reach a VIP on that host.
              runbook_url: docs/recovering/runbooks.md#khactlgatewaylost

  - name: KhactlNoLeader fires
    interval: 1m
    input_series:
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 0x5}
    alert_rule_test:
      - alertname: KhactlNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod}
            exp_annotations:
              summary: The agents have no leader
              description: No reachable agent has a Raft leader. Changes, repairs and certificate renewals have stopped.
              runbook_url: docs/recovering/runbooks.md#khactlnoleader

  - name: KhactlLeaderFlapping fires
    interval: 1m
    input_series:
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1 0 1 0 1 0 0 0}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp2"}', values: 0 1 0 1 0 1 1 1}
    alert_rule_test:
      - alertname: KhactlLeaderFlapping
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: The Raft leader changes often
              description: The leader changed at least five times in 15 minutes.
              runbook_url: docs/recovering/runbooks.md#khactlleaderflapping

  - name: KhactlPeerUnreachable fires
    interval: 1m
    input_series:
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp1", peer="cp2"}', values: 0x5}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp1"}', values: 1x5}
    alert_rule_test:
      - alertname: KhactlPeerUnreachable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: Running hosts cannot reach each other
              description: Lease traffic on 9443/udp does not arrive between some hosts, so the VIP may not fail over.
              runbook_url: docs/recovering/runbooks.md#khactlpeerunreachable

  - name: KhactlVipNotHeld fires
    interval: 1m
    input_series:
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp1"}', values: 1x5}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp1"}', values: 0x5}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp1", peer="cp2"}', values: 0x5}
      - {series: 'up{cluster="prod", job="khactl", instance="cp2"}', values: 0x5}
    alert_rule_test:
      - alertname: KhactlVipNotHeld
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod}
            exp_annotations:
              summary: No host holds the VIP
              description: No reachable host holds the VIP, so clients cannot reach the Kubernetes API through it.
              runbook_url: docs/recovering/runbooks.md#khactlvipnotheld

  - name: KhactlVipFlapping fires
    interval: 1m
    input_series:
      - {series: 'khactl_vip_acquisitions_total{cluster="prod", job="khactl", instance="cp1"}', values: 0+1x10}
    alert_rule_test:
      - alertname: KhactlVipFlapping
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: The VIP moves often
              description: The VIP was acquired at least five times in 15 minutes. Each move breaks client connections.
              runbook_url: docs/recovering/runbooks.md#khactlvipflapping

  - name: KhactlBalancerNearLimit fires
    interval: 1m
    input_series:
      - {series: 'khactl_balancer_connections{cluster="prod", job="khactl", instance="cp1"}', values: 900x10}
      - {series: 'khactl_balancer_connections_limit{cluster="prod", job="khactl", instance="cp1"}', values: 1000x10}
    alert_rule_test:
      - alertname: KhactlBalancerNearLimit
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, job: khactl, instance: cp1}
            exp_annotations:
              summary: A balancer is near its connection limit
              description: The balancer at cp1 uses more than 80% of its connection limit.
              runbook_url: docs/recovering/runbooks.md#khactlbalancernearlimit

  - name: KhactlComponentCrashLooping fires
    interval: 1m
    input_series:
      - {series: 'khactl_component_exits_total{cluster="prod", job="khactl", instance="cp1", component="etcd"}', values: 0+1x10}
    alert_rule_test:
      - alertname: KhactlComponentCrashLooping
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, job: khactl, instance: cp1, component: etcd}
            exp_annotations:
              summary: A component keeps exiting
              description: etcd at cp1 exited unexpectedly at least three times in 15 minutes.
              runbook_url: docs/recovering/runbooks.md#khactlcomponentcrashlooping

  - name: KhactlComponentNotReady fires
    interval: 1m
    input_series:
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp1", component="etcd"}', values: 0x10}
    alert_rule_test:
      - alertname: KhactlComponentNotReady
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, job: khactl, instance: cp1, component: etcd}
            exp_annotations:
              summary: A component is not ready
              description: etcd at cp1 has not been ready for five minutes.
              runbook_url: docs/recovering/runbooks.md#khactlcomponentnotready

  - name: KhactlEtcdNoLeader fires
    interval: 1m
    input_series:
      - {series: 'khactl_etcd_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 0x5}
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp2", component="etcd"}', values: 0x5}
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x5}
    alert_rule_test:
      - alertname: KhactlEtcdNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod}
            exp_annotations:
              summary: etcd has no leader
              description: No reachable etcd member has a leader, so the Kubernetes API cannot write.
              runbook_url: docs/recovering/runbooks.md#khactletcdnoleader

  - name: KhactlEtcdAlarm fires
    interval: 1m
    input_series:
      - {series: 'khactl_etcd_alarm{cluster="prod", job="khactl", instance="cp1", alarm="NOSPACE"}', values: 1x5}
    alert_rule_test:
      - alertname: KhactlEtcdAlarm
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod, alarm: NOSPACE}
            exp_annotations:
              summary: etcd has an alarm
              description: etcd has raised NOSPACE and refuses writes.
              runbook_url: docs/recovering/runbooks.md#khactletcdalarm

  - name: KhactlEtcdNearQuota fires
    interval: 1m
    input_series:
      - {series: 'khactl_etcd_db_size_bytes{cluster="prod", job="khactl", instance="cp1"}', values: 900x15}
      - {series: 'khactl_etcd_quota_bytes{cluster="prod", job="khactl", instance="cp1"}', values: 1000x15}
    alert_rule_test:
      - alertname: KhactlEtcdNearQuota
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: etcd is near its quota
              description: The database of an etcd member exceeds 80% of its quota. At the quota, writes fail.
              runbook_url: docs/recovering/runbooks.md#khactletcdnearquota

  - name: KhactlCertificateExpiring fires
    interval: 1m
    input_series:
      - {series: 'khactl_certificate_expiry_timestamp_seconds{cluster="prod", job="khactl", instance="cp1", certificate="apiserver"}', values: 86400x15}
    alert_rule_test:
      - alertname: KhactlCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, certificate: apiserver}
            exp_annotations:
              summary: A certificate expires soon
              description: The certificate apiserver expires within 30 days, or has expired.
              runbook_url: docs/recovering/runbooks.md#khactlcertificateexpiring

  - name: KhactlOperationStalled fires
    interval: 1m
    input_series:
      - {series: 'khactl_operation_start_timestamp_seconds{cluster="prod", job="khactl", instance="cp1", kind="upgrade"}', values: 0x130}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x130}
    alert_rule_test:
      - alertname: KhactlOperationStalled
        eval_time: 125m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, kind: upgrade}
            exp_annotations:
              summary: An operation has not finished
              description: The upgrade operation started more than two hours ago, and is still running or paused.
              runbook_url: docs/recovering/runbooks.md#khactloperationstalled

  - name: KhactlBackupOverdue fires
    interval: 1m
    input_series:
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 60x30}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp1"}', values: 1x30}
    alert_rule_test:
      - alertname: KhactlBackupOverdue
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: A full backup is overdue
              description: A scheduled full backup is more than 15 minutes late.
              runbook_url: docs/recovering/runbooks.md#khactlbackupoverdue

  - name: KhactlBackupShippingStalled fires
    interval: 1m
    input_series:
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 0x15}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp1"}', values: 1x15}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp1"}', values: 1x15}
    alert_rule_test:
      - alertname: KhactlBackupShippingStalled
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: Continuous backup has stalled
              description: No backup target has received the changes of the last ten minutes.
              runbook_url: docs/recovering/runbooks.md#khactlbackupshippingstalled

  - name: KhactlDrillFailed fires
    interval: 1m
    input_series:
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 30x5}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp1", result="failed"}', values: 1x5}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp2"}', values: 10x5}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp2", result="passed"}', values: 1x5}
    alert_rule_test:
      - alertname: KhactlDrillFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod}
            exp_annotations:
              summary: The last restore drill failed
              description: The last drill could not restore the newest backup.
              runbook_url: docs/recovering/runbooks.md#khactldrillfailed

  - name: KhactlProblem fires
    interval: 1m
    input_series:
      - {series: 'khactl_problems{cluster="prod", job="khactl", instance="cp1", code="KHA3250"}', values: 1x5 stale}
      - {series: 'khactl_problems{cluster="prod", job="khactl", instance="cp2", code="KHA3250"}', values: _x6 1x10}
      - {series: 'up{cluster="prod", job="khactl", instance="cp3"}', values: 0x15}
    alert_rule_test:
      - alertname: KhactlProblem
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: prod, code: KHA3250}
            exp_annotations:
              summary: The cluster has a problem
              description: khactl status has reported KHA3250 for ten minutes.
              runbook_url: docs/recovering/runbooks.md#khactlproblem

  - name: The cluster label is optional
    interval: 1m
    input_series:
      - {series: 'khactl_backup_due_timestamp_seconds{job="khactl", instance="cp1"}', values: 60x30}
      - {series: 'khactl_backup_enabled{job="khactl", instance="cp1"}', values: 1x30}
    alert_rule_test:
      - alertname: KhactlBackupOverdue
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: A full backup is overdue
              description: A scheduled full backup is more than 15 minutes late.
              runbook_url: docs/recovering/runbooks.md#khactlbackupoverdue

  - name: Another cluster's leader hides nothing
    interval: 1m
    input_series:
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 0x5}
      - {series: 'khactl_raft_has_leader{cluster="test", job="khactl", instance="cp4"}', values: 1x5}
    alert_rule_test:
      - alertname: KhactlNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: prod}
            exp_annotations:
              summary: The agents have no leader
              description: No reachable agent has a Raft leader. Changes, repairs and certificate renewals have stopped.
              runbook_url: docs/recovering/runbooks.md#khactlnoleader

  - name: Nothing fires on an idle cluster, on followers, or when the leader and the VIP move as a backup is due
    interval: 1m
    input_series:
      - {series: 'up{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x58 0 1x120}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x59 0x120}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp1", peer="cp2"}', values: 1x180}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp1"}', values: 1x59 0x120}
      - {series: 'khactl_vip_acquisitions_total{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_balancer_connections{cluster="prod", job="khactl", instance="cp1"}', values: 20x180}
      - {series: 'khactl_balancer_connections_limit{cluster="prod", job="khactl", instance="cp1"}', values: 1000x180}
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp1", component="etcd"}', values: 1x180}
      - {series: 'khactl_component_exits_total{cluster="prod", job="khactl", instance="cp1", component="etcd"}', values: 0x180}
      - {series: 'khactl_etcd_has_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_etcd_alarm{cluster="prod", job="khactl", instance="cp1", alarm="NOSPACE"}', values: 0x180}
      - {series: 'khactl_etcd_db_size_bytes{cluster="prod", job="khactl", instance="cp1"}', values: 100x180}
      - {series: 'khactl_etcd_quota_bytes{cluster="prod", job="khactl", instance="cp1"}', values: 1000x180}
      - {series: 'khactl_certificate_expiry_timestamp_seconds{cluster="prod", job="khactl", instance="cp1", certificate="apiserver"}', values: 31536000x180}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 3600x61 7200x59 10800x58}
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: -30+60x58 stale _ 3630+60x119}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 0x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp1", result="passed"}', values: 1x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp1", result="failed"}', values: 0x180}
      - {series: 'up{cluster="prod", job="khactl", instance="cp2"}', values: 1x180}
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp2"}', values: 1x58 0 1x120}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp2"}', values: 0x59 1x120}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp2", peer="cp3"}', values: 1x180}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp2"}', values: 1x180}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp2"}', values: 0x59 1x120}
      - {series: 'khactl_vip_acquisitions_total{cluster="prod", job="khactl", instance="cp2"}', values: 0x59 1x120}
      - {series: 'khactl_balancer_connections{cluster="prod", job="khactl", instance="cp2"}', values: 20x180}
      - {series: 'khactl_balancer_connections_limit{cluster="prod", job="khactl", instance="cp2"}', values: 1000x180}
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp2", component="etcd"}', values: 1x180}
      - {series: 'khactl_component_exits_total{cluster="prod", job="khactl", instance="cp2", component="etcd"}', values: 0x180}
      - {series: 'khactl_etcd_has_leader{cluster="prod", job="khactl", instance="cp2"}', values: 1x180}
      - {series: 'khactl_etcd_alarm{cluster="prod", job="khactl", instance="cp2", alarm="NOSPACE"}', values: 0x180}
      - {series: 'khactl_etcd_db_size_bytes{cluster="prod", job="khactl", instance="cp2"}', values: 100x180}
      - {series: 'khactl_etcd_quota_bytes{cluster="prod", job="khactl", instance="cp2"}', values: 1000x180}
      - {series: 'khactl_certificate_expiry_timestamp_seconds{cluster="prod", job="khactl", instance="cp2", certificate="apiserver"}', values: 31536000x180}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp2"}', values: 1x180}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp2"}', values: 1x180}
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp2"}', values: 3600x61 7200x59 10800x58}
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp2"}', values: -30+60x58 stale _ 3630+60x119}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp2"}', values: 0x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp2", result="passed"}', values: 1x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp2", result="failed"}', values: 0x180}
      - {series: 'up{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_raft_has_leader{cluster="prod", job="khactl", instance="cp3"}', values: 1x58 0 1x120}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp3", peer="cp1"}', values: 1x180}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_vip_acquisitions_total{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_balancer_connections{cluster="prod", job="khactl", instance="cp3"}', values: 20x180}
      - {series: 'khactl_balancer_connections_limit{cluster="prod", job="khactl", instance="cp3"}', values: 1000x180}
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp3", component="etcd"}', values: 1x180}
      - {series: 'khactl_component_exits_total{cluster="prod", job="khactl", instance="cp3", component="etcd"}', values: 0x180}
      - {series: 'khactl_etcd_has_leader{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_etcd_alarm{cluster="prod", job="khactl", instance="cp3", alarm="NOSPACE"}', values: 0x180}
      - {series: 'khactl_etcd_db_size_bytes{cluster="prod", job="khactl", instance="cp3"}', values: 100x180}
      - {series: 'khactl_etcd_quota_bytes{cluster="prod", job="khactl", instance="cp3"}', values: 1000x180}
      - {series: 'khactl_certificate_expiry_timestamp_seconds{cluster="prod", job="khactl", instance="cp3", certificate="apiserver"}', values: 31536000x180}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: 3600x61 7200x59 10800x58}
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: -30+60x58 stale _ 3630+60x119}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp3", result="passed"}', values: 1x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp3", result="failed"}', values: 0x180}
      - {series: 'khactl_problems{cluster="prod", job="khactl", instance="cp1", code="KHA3290"}', values: _x59 1 stale}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[3h]))
        eval_time: 3h
        exp_samples: []

  - name: A partitioned follower's old backup, drill and operation fire nothing
    interval: 1m
    input_series:
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 21600x180}
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 0+60x180}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp1"}', values: 50x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp1", result="failed"}', values: 0x180}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp1"}', values: 1x180}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_backup_continuous{cluster="prod", job="khactl", instance="cp3"}', values: 1x180}
      - {series: 'khactl_backup_due_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: 60x180}
      - {series: 'khactl_backup_shipped_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_drill_last_timestamp_seconds{cluster="prod", job="khactl", instance="cp3"}', values: 10x180}
      - {series: 'khactl_drill_last_result{cluster="prod", job="khactl", instance="cp3", result="failed"}', values: 1x180}
      - {series: 'khactl_raft_is_leader{cluster="prod", job="khactl", instance="cp3"}', values: 0x180}
      - {series: 'khactl_operation_start_timestamp_seconds{cluster="prod", job="khactl", instance="cp3", kind="upgrade"}', values: 0x180}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[3h]))
        eval_time: 3h
        exp_samples: []

  - name: A cluster without a VIP or backups fires nothing
    interval: 1m
    input_series:
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp1"}', values: 0x30}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp1"}', values: 0x30}
      - {series: 'khactl_backup_enabled{cluster="prod", job="khactl", instance="cp1"}', values: 0x30}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: []

  - name: A lost host fires one alert
    interval: 1m
    input_series:
      - {series: 'up{cluster="prod", job="khactl", instance="cp1"}', values: 0x30}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp2"}', values: 1x30}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp2"}', values: 1x30}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp2", peer="cp1"}', values: 0x30}
      - {series: 'khactl_problems{cluster="prod", job="khactl", instance="cp2", code="KHA3290"}', values: 1x30}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KhactlHostDown"}', value: 1}

  - name: A stopped agent on the VIP's holder is not a lost VIP
    interval: 1m
    input_series:
      - {series: 'up{cluster="prod", job="khactl", instance="cp1"}', values: 0x30}
      - {series: 'khactl_vip_addresses{cluster="prod", job="khactl", instance="cp2"}', values: 1x30}
      - {series: 'khactl_vip_held{cluster="prod", job="khactl", instance="cp2"}', values: 0x30}
      - {series: 'khactl_peer_up{cluster="prod", job="khactl", instance="cp2", peer="cp1"}', values: 1x30}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KhactlHostDown"}', value: 1}

  - name: A crash loop fires one alert
    interval: 1m
    input_series:
      - {series: 'khactl_component_ready{cluster="prod", job="khactl", instance="cp1", component="kube-scheduler"}', values: 0x30}
      - {series: 'khactl_component_exits_total{cluster="prod", job="khactl", instance="cp1", component="kube-scheduler"}', values: 0+2x30}
      - {series: 'khactl_problems{cluster="prod", job="khactl", instance="cp2", code="KHA3121"}', values: 1x30}
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KhactlComponentCrashLooping"}', value: 1}
