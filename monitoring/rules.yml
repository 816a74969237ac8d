# Prometheus alerts for khactl. docs/recovering/runbooks.md explains each; scripts/lint/monitoring checks and tests them.
# Cluster-wide rules aggregate by the target label `cluster`, which is optional if Prometheus watches only one cluster.
groups:
  - name: khactl
    rules:
      # The targets in maintenance or rebooting in their turn. A host that is down has only its past series to name it.
      - record: khactl:planned_downtime
        expr: |
          last_over_time(khactl_host_info[7d])
          and on (cluster, host) max_over_time(khactl_host_planned_downtime[1m]) == 1

      - alert: KhactlHostDown
        expr: up{job="khactl"} == 0 unless on (cluster, instance) khactl:planned_downtime
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: A control-plane host is down
          description: Prometheus cannot scrape the agent at {{ $labels.instance }}.
          runbook_url: docs/recovering/runbooks.md#khactlhostdown

      - alert: KhactlNoLeader
        expr: max by (cluster) (khactl_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The agents have no leader
          description: No reachable agent has a Raft leader. Changes, repairs and certificate renewals have stopped.
          runbook_url: docs/recovering/runbooks.md#khactlnoleader

      # A change of leader shows on two hosts.
      - alert: KhactlLeaderFlapping
        expr: sum by (cluster) (changes(khactl_raft_is_leader[15m])) / 2 >= 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The Raft leader changes often
          description: The leader changed at least five times in 15 minutes.
          runbook_url: docs/recovering/runbooks.md#khactlleaderflapping

      - alert: KhactlPeerUnreachable
        expr: |
          count by (cluster) (khactl_peer_up == 0)
          and on (cluster) khactl_vip_addresses > 0
          unless on (cluster) up{job="khactl"} == 0
          unless on (cluster) khactl_component_ready{component="khavip"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Running hosts cannot reach each other
          description: Lease traffic on 9443/udp does not arrive between some hosts, so the VIP may not fail over.
          runbook_url: docs/recovering/runbooks.md#khactlpeerunreachable

      # In these three rules, the one-minute window bridges a change of leader.
      - alert: KhactlHostImpaired
        expr: |
          max by (cluster, host, cause) (max_over_time(khactl_host_impaired[1m])) == 1
          unless on (cluster, host) khactl:planned_downtime
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A control-plane host is impaired
          description: "{{ $labels.host }} works much worse than the other hosts. Cause: {{ $labels.cause }}."
          runbook_url: docs/recovering/runbooks.md#khactlhostimpaired

      # The links of a dead or impaired host are bad too. KHA3111 says that a link itself is at fault.
      - alert: KhactlLinkImpaired
        expr: |
          max by (cluster, from, to) (max_over_time(khactl_link_state{state!~"ok|unknown"}[1m]))
          and on (cluster) max_over_time(khactl_problems{code="KHA3111"}[1m]) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A link between two members is impaired
          description: The link from {{ $labels.from }} to {{ $labels.to }} is down, slow or lossy, drops large packets or blocks a port.
          runbook_url: docs/recovering/runbooks.md#khactllinkimpaired

      - alert: KhactlGatewayLost
        expr: |
          min by (cluster, host) (min_over_time(khactl_host_gateway_reachable[1m])) == 0
          and on (cluster) max_over_time(khactl_problems{code="KHA3112"}[1m]) > 0
          unless on (cluster, host) khactl:planned_downtime
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A host has lost its gateway
          description: "{{ $labels.host }} does not reach its gateway, so clients behind it cannot reach a VIP on that host."
          runbook_url: docs/recovering/runbooks.md#khactlgatewaylost

      # khavip keeps the VIP without khad, so a host that is heard but not scraped may be the holder.
      - alert: KhactlVipNotHeld
        expr: |
          max by (cluster) (khactl_vip_addresses) > 0
          unless on (cluster) khactl_vip_held > 0
          unless on (cluster) (min by (cluster) (khactl_peer_up) == 1 and on (cluster) up{job="khactl"} == 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No host holds the VIP
          description: No reachable host holds the VIP, so clients cannot reach the Kubernetes API through it.
          runbook_url: docs/recovering/runbooks.md#khactlvipnotheld

      - alert: KhactlVipFlapping
        expr: sum by (cluster) (increase(khactl_vip_acquisitions_total[15m])) >= 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The VIP moves often
          description: The VIP was acquired at least five times in 15 minutes. Each move breaks client connections.
          runbook_url: docs/recovering/runbooks.md#khactlvipflapping

      - alert: KhactlBalancerNearLimit
        expr: khactl_balancer_connections / (khactl_balancer_connections_limit > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A balancer is near its connection limit
          description: The balancer at {{ $labels.instance }} uses more than 80% of its connection limit.
          runbook_url: docs/recovering/runbooks.md#khactlbalancernearlimit

      - alert: KhactlComponentCrashLooping
        expr: increase(khactl_component_exits_total[15m]) >= 3 unless on (cluster, instance) khactl:planned_downtime
        labels: {severity: warning}
        annotations:
          summary: A component keeps exiting
          description: "{{ $labels.component }} at {{ $labels.instance }} exited unexpectedly at least three times in 15 minutes."
          runbook_url: docs/recovering/runbooks.md#khactlcomponentcrashlooping

      - alert: KhactlComponentNotReady
        expr: |
          khactl_component_ready == 0
          unless on (cluster, instance) khactl:planned_downtime
          unless increase(khactl_component_exits_total[15m]) >= 3
          unless on (cluster) max by (cluster) (khactl_etcd_has_leader) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A component is not ready
          description: "{{ $labels.component }} at {{ $labels.instance }} has not been ready for five minutes."
          runbook_url: docs/recovering/runbooks.md#khactlcomponentnotready

      # A member that does not answer has no etcd series, and counts as having no leader.
      - alert: KhactlEtcdNoLeader
        expr: |
          max by (cluster) (khactl_etcd_has_leader or 0 * khactl_component_ready{component="etcd"}) == 0
          unless on (cluster) max by (cluster) (khactl_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: etcd has no leader
          description: No reachable etcd member has a leader, so the Kubernetes API cannot write.
          runbook_url: docs/recovering/runbooks.md#khactletcdnoleader

      - alert: KhactlEtcdAlarm
        expr: max by (cluster, alarm) (khactl_etcd_alarm) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: etcd has an alarm
          description: etcd has raised {{ $labels.alarm }} and refuses writes.
          runbook_url: docs/recovering/runbooks.md#khactletcdalarm

      - alert: KhactlEtcdNearQuota
        expr: |
          max by (cluster) (khactl_etcd_db_size_bytes / (khactl_etcd_quota_bytes > 0)) > 0.8
          unless on (cluster) khactl_etcd_alarm{alarm="NOSPACE"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: etcd is near its quota
          description: The database of an etcd member exceeds 80% of its quota. At the quota, writes fail.
          runbook_url: docs/recovering/runbooks.md#khactletcdnearquota

      - alert: KhactlCertificateExpiring
        expr: min by (cluster, certificate) (khactl_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon
          description: The certificate {{ $labels.certificate }} expires within 30 days, or has expired.
          runbook_url: docs/recovering/runbooks.md#khactlcertificateexpiring

      # Only the leader's journal counts: a partitioned host's can be old.
      - alert: KhactlOperationStalled
        expr: |
          time() - min by (cluster, kind) (
            khactl_operation_start_timestamp_seconds and on (cluster, instance) khactl_raft_is_leader == 1
          ) > 2 * 3600
        labels: {severity: warning}
        annotations:
          summary: An operation has not finished
          description: The {{ $labels.kind }} operation started more than two hours ago, and is still running or paused.
          runbook_url: docs/recovering/runbooks.md#khactloperationstalled

      # Backup and drill rules take the newest value of all hosts, because a partitioned host's can be old.
      - alert: KhactlBackupOverdue
        expr: |
          time() - max by (cluster) (khactl_backup_due_timestamp_seconds) > 15 * 60
          and on (cluster) khactl_backup_enabled == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A full backup is overdue
          description: A scheduled full backup is more than 15 minutes late.
          runbook_url: docs/recovering/runbooks.md#khactlbackupoverdue

      - alert: KhactlBackupShippingStalled
        expr: |
          time() - max by (cluster) (khactl_backup_shipped_timestamp_seconds) > 5 * 60
          and on (cluster) khactl_backup_continuous == 1
          and on (cluster) khactl_backup_enabled == 1
          unless on (cluster) max by (cluster) (khactl_etcd_has_leader) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Continuous backup has stalled
          description: No backup target has received the changes of the last ten minutes.
          runbook_url: docs/recovering/runbooks.md#khactlbackupshippingstalled

      - alert: KhactlDrillFailed
        expr: |
          max by (cluster) (
            khactl_drill_last_timestamp_seconds and on (cluster, instance) khactl_drill_last_result{result="failed"} == 1
          ) == max by (cluster) (khactl_drill_last_timestamp_seconds)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The last restore drill failed
          description: The last drill could not restore the newest backup.
          runbook_url: docs/recovering/runbooks.md#khactldrillfailed

      # The one-minute window bridges a change of leader.
      - alert: KhactlNodesUnavailable
        expr: max by (cluster, state) (max_over_time(khactl_nodes{state=~"silent|not-ready|fenced"}[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes are unavailable
          description: At least one node has been {{ $labels.state }} for five minutes.
          runbook_url: docs/recovering/runbooks.md#khactlnodesunavailable

      # Everything else that `khactl status` reports. The one-minute window bridges a change of leader.
      - alert: KhactlProblem
        expr: |
          max by (cluster, code) (max_over_time(khactl_problems{code!~"KHA(3003|3131|3251|3253|3295|3296)"}[1m])) > 0
          unless on (cluster, code) (
            max_over_time(khactl_problems{code=~"KHA(30..|31..|3290|3297)"}[1m])
            and on (cluster) ALERTS{alertstate="firing", alertname=~"Khactl(HostDown|NoLeader|EtcdNoLeader|EtcdAlarm|VipNotHeld|Component.+)"}
          )
          unless on (cluster, code) (
            max_over_time(khactl_problems{code=~"KHA311[012]"}[1m])
            and on (cluster) ALERTS{alertstate="firing", alertname=~"Khactl(HostImpaired|LinkImpaired|GatewayLost)"}
          )
          unless on (cluster, code) (
            max_over_time(khactl_problems{code=~"KHA(450[12]|4600|4625)"}[1m])
            and on (cluster) ALERTS{alertstate="firing", alertname="KhactlNodesUnavailable"}
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The cluster has a problem
          description: khactl status has reported {{ $labels.code }} for ten minutes.
          runbook_url: docs/recovering/runbooks.md#khactlproblem
