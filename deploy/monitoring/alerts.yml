# What somebody should look at. Every manager tells the same of the swarm; where one is enough, the largest number counts.
groups:
  - name: rn
    rules:
      - alert: RnDaemonAway
        expr: up{job="rn"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the daemon does not answer. Its containers go on: journalctl -u rnd"

      - alert: RnNodeDown
        expr: max(rn_swarm_nodes{state="down"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are down: rnctl node ls"

      - alert: RnNodeFault
        expr: max by (node, code) (rn_swarm_node_conditions{severity="error"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }}: {{ $labels.code }}. rnctl doctor says why"

      - alert: RnNoLeader
        expr: sum(rn_raft_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The swarm has no leader: what runs goes on, and nothing can be changed. Start the missing managers"

      - alert: RnManagerMissing
        expr: count(rn_raft_members) < max(rn_raft_members)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A manager is missing. More than half of them are needed for any change: rnctl node ls"

      - alert: RnManagerStopped
        expr: rn_manager_running == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the manager has stopped and keeps trying to start: rnctl info says why"

      - alert: RnDiskAlmostFull
        expr: rn_disk_pressure == 1 or rn_disk_free_bytes / rn_disk_size_bytes < 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the data root's disk is almost full: rnctl system df, rnctl system prune"

      - alert: RnManagersUnreachable
        expr: sum by (instance, peer) (increase(rn_raft_rpc_failures[5m])) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach manager {{ $labels.peer }}, or only now and then"

      - alert: RnTasksWait
        expr: max(rn_swarm_tasks{state="pending"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks have no node: rnctl service ps says why"

      - alert: RnNodeHearsNoManager
        expr: rn_agent_synced == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} hears no manager. It serves what it knew last: rnctl info"

      - alert: RnNetworkFaulty
        expr: rn_reconciler_failed_units > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} parts of the network are not as they should be: rnctl info names them"

      - alert: RnPortTaken
        expr: rn_port_conflicts > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another program holds {{ $value }} published ports: rnctl wait --converged names it"

      - alert: RnRulesChanged
        expr: increase(rn_reconciler_repairs[15m]) > 100
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }}: another program keeps changing rn's rules or devices"

      - alert: RnDaemonRestarts
        expr: changes(rn_start_time_seconds[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the daemon starts again and again: journalctl -u rnd"
