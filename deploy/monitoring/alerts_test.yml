# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: one of three managers and one node are lost, and another node repairs its rules again and again
    interval: 30s
    input_series:
      - {series: 'up{job="rn", instance="a"}', values: '1x20'}
      - {series: 'up{job="rn", instance="b"}', values: '1x3 0x16'}
      - {series: 'rn_raft_leader{instance="a"}', values: '1x20'}
      - {series: 'rn_raft_members{instance="a"}', values: '3x20'}
      - {series: 'rn_raft_members{instance="c"}', values: '3x20'}
      - {series: 'rn_swarm_nodes{instance="a", state="down"}', values: '0x3 1x16'}
      - {series: 'rn_swarm_nodes{instance="c", state="down"}', values: '0x3 1x16'}
      - {series: 'rn_reconciler_repairs{instance="c"}', values: '0+20x20'}
    alert_rule_test:
      - {eval_time: 1m, alertname: RnNodeDown, exp_alerts: []}
      - eval_time: 8m
        alertname: RnNodeDown
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "1 nodes are down: rnctl node ls"}
      - eval_time: 8m
        alertname: RnDaemonAway
        exp_alerts:
          - exp_labels: {severity: critical, job: rn, instance: b}
            exp_annotations: {summary: "b: the daemon does not answer. Its containers go on: journalctl -u rnd"}
      - eval_time: 8m
        alertname: RnManagerMissing
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "A manager is missing. More than half of them are needed for any change: rnctl node ls"
      - eval_time: 8m
        alertname: RnRulesChanged
        exp_alerts:
          - exp_labels: {severity: info, instance: c}
            exp_annotations: {summary: "c: another program keeps changing rn's rules or devices"}
      - {eval_time: 8m, alertname: RnNoLeader, exp_alerts: []}

  - name: the managers have lost their leader
    interval: 30s
    input_series:
      - {series: 'rn_raft_leader{instance="a"}', values: '1x3 0x16'}
      - {series: 'rn_raft_leader{instance="b"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: RnNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "The swarm has no leader: what runs goes on, and nothing can be changed. Start the missing managers"

  - name: a manager's disk fills up
    interval: 30s
    input_series:
      - {series: 'rn_disk_size_bytes{instance="a"}', values: '1000x20'}
      - {series: 'rn_disk_free_bytes{instance="a"}', values: '500x3 50x7 0x8'}
      - {series: 'rn_disk_pressure{instance="a"}', values: '0x11 1x8'}
      - {series: 'rn_manager_running{instance="a"}', values: '1x11 0x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: RnDiskAlmostFull, exp_alerts: []}
      - eval_time: 4m
        alertname: RnDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a: the data root's disk is almost full: rnctl system df, rnctl system prune"}
      - {eval_time: 4m, alertname: RnManagerStopped, exp_alerts: []}
      - eval_time: 9m
        alertname: RnManagerStopped
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "a: the manager has stopped and keeps trying to start: rnctl info says why"}
