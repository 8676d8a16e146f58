# docs/operations/troubleshooting.md is the runbook for these alerts. The rules expect one scrape job per cluster.
groups:
  - name: parley
    rules:
      - alert: ParleyNodeDown
        expr: up{job=~"parley.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

      # A pod that is gone or Pending is not a target, so it has no "up" series for ParleyNodeDown to match.
      - alert: ParleyNodesMissing
        expr: |
          max_over_time(count by (job) (up{job=~"parley.*"})[6h:1m])
          unless count by (job) (up{job=~"parley.*"}) >= max_over_time(count by (job) (up{job=~"parley.*"})[6h:1m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had {{ $value }} targets and has fewer now"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

      - alert: ParleyNoTargets
        expr: absent(up{job=~"parley.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus has no Parley targets
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

      # A sleeping or offline leaf is not a failure.
      - alert: ParleyMemberFailed
        expr: max by (job) (parley_members{status="failed"} - ignoring (status) parley_leaves_away) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a member of {{ $labels.job }} is listed as failed"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

      # A leaf that has a home lists only the leaves that it uses.
      - alert: ParleyNodeCutOff
        expr: |
          max by (job, instance) (parley_members{status="alive"})
          <= on (job) group_left count by (job) (parley_members{status="alive"}) / 2
          unless on (job, instance) parley_leaf_homes > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees at most half of the running nodes"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

      # Some member lists fewer members than Prometheus scrapes. Leaves are excluded from both counts.
      - alert: ParleyClusterSplit
        expr: |
          min by (job) ((parley_members{status="alive"} - ignoring (status) parley_leaves) > 0 and parley_leaf_homes == 0)
          < count by (job) ((parley_members{status="alive"} - ignoring (status) parley_leaves) > 0 and parley_leaf_homes == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the running members of {{ $labels.job }} do not all list each other"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

      - alert: ParleyNodeIsolated
        expr: |
          max by (job, instance) (parley_members{status="alive"}) == 1
          and max by (job, instance) (parley_members_missing + parley_seeds_dead) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach any of its known peers"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

      - alert: ParleySeedDead
        expr: |
          max by (job, instance) (parley_seeds_dead) > 0
          and max by (job, instance) (parley_members{status="alive"}) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a seed of {{ $labels.instance }} is not responding"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

      - alert: ParleySendsFailing
        expr: |
          sum by (job, instance) (rate(parley_sent_total{kind!="ping", outcome=~"not_delivered|unknown"}[5m]))
          / sum by (job, instance) (rate(parley_sent_total{kind!="ping"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "over 5% of the messages sent by {{ $labels.instance }} fail"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#sends-fail-or-time-out

      - alert: ParleyHandlersFailing
        expr: |
          sum by (job, instance) (rate(parley_received_total{kind!="ping", result=~"no_listener|handler_error|handler_panic|timeout"}[5m]))
          / sum by (job, instance) (rate(parley_received_total{kind!="ping"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "over 5% of the messages for {{ $labels.instance }} fail or have no listener"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

      - alert: ParleyMessagesLost
        expr: |
          sum by (job, instance) (increase(parley_pushes_lost_total[10m])) > 0
          or sum by (job, instance) (increase(parley_topic_copies_total{outcome="dropped"}[10m])) > 0
          or sum by (job, instance) (increase(parley_broadcast_unhandled_total{reason="dropped"}[10m])) > 0
          or sum by (job, instance) (increase(parley_outbox_lost_total[10m])) > 0
          or sum by (job, instance) (increase(parley_outbox_dead_letters_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost messages or created dead letters"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

      - alert: ParleyOutboxStalled
        expr: parley_outbox_oldest_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a message has waited in the outbox of {{ $labels.instance }} for 15 minutes"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#jobs-do-not-run

      - alert: ParleyOutboxNoLeader
        expr: max by (job) (parley_replication_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the replicated outbox of {{ $labels.job }} has no leader"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded

      - alert: ParleyOutboxDegraded
        expr: |
          max by (job) (parley_replication_servers{state!="current"} and on (job, instance) parley_replication_is_leader == 1) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a replica of the outbox of {{ $labels.job }} is missing or behind"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded

      - alert: ParleyOutboxServerProblem
        expr: parley_replication_problem > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the outbox server {{ $labels.instance }} needs attention"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded

      # The lists differ during a rolling change of the servers.
      - alert: ParleyOutboxListsDiffer
        expr: count by (job) (count by (job, servers) (parley_shared_outbox_info)) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the nodes of {{ $labels.job }} disagree about --outbox-at"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded

      - alert: ParleyLimitNear
        expr: parley_limit_used / parley_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of the limit {{ $labels.limit }}"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-runs-out-of-resources

      - alert: ParleyAuthenticationFailing
        expr: |
          sum by (job, instance) (rate(parley_strangers_total{kind=~"foreign_packets|foreign_streams|sealed_packets|plain_packets|plain_streams"}[5m])) > 0
          or sum by (job, instance) (parley_certificate_rejected_timestamp_seconds) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} and a peer have mismatched keys or certificates"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-rejected

      - alert: ParleyCertificateExpiring
        expr: |
          parley_certificate_expiry_seconds < 7 * 86400
          unless parley_certificate_expiry_seconds > parley_certificate_lifetime_seconds / 4
          unless parley_certificate_renewal_overdue == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within a week"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

      - alert: ParleyRenewalOverdue
        expr: parley_certificate_renewal_overdue == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} is not being renewed"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

      - alert: ParleyAuthorityExpiring
        expr: parley_authority_expiry_seconds < 30 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the CA of {{ $labels.instance }} expires within 30 days"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

      - alert: ParleyHandlerCrashing
        expr: max by (job, instance) (parley_handlers_troubled{trouble="crashing"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "a handler of {{ $labels.instance }} cannot start or keeps crashing"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

      # An event handler that keeps failing or hangs counts as "failing".
      - alert: ParleyHandlerStuck
        expr: max by (job, instance) (parley_handlers_troubled{trouble=~"failing|not_now"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a handler of {{ $labels.instance }} keeps failing or deferring its messages or events"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

      - alert: ParleyHandlerFrozen
        expr: max by (job, instance) (parley_handlers_troubled{trouble="frozen"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "a listener of {{ $labels.instance }} is suspended, or all of its slots are stuck"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

      - alert: ParleyDeadLetters
        expr: max by (job, instance) (parley_outbox_messages{state="dead"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the outbox of {{ $labels.instance }} has dead letters"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#jobs-do-not-run

      - alert: ParleyDiskNearlyFull
        expr: parley_disk_free_bytes < 2^30 and parley_disk_free_bytes < parley_disk_size_bytes / 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the data directory of {{ $labels.instance }} is nearly full"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-runs-out-of-resources

      - alert: ParleyStoreFailing
        expr: max by (job, instance, store) (parley_store_faults{fault=~"disabled|write_error"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its {{ $labels.store }}"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#damaged-files-and-failing-writes

      - alert: ParleyStoreDamaged
        expr: max by (job, instance, store) (parley_store_faults{fault="damaged"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found corruption in its {{ $labels.store }}"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#damaged-files-and-failing-writes

      - alert: ParleyReloadRefused
        expr: parley_reload_refused > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to reload and is running with its old configuration"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#configurations-or-versions-differ

      - alert: ParleyPolicyRejecting
        expr: |
          sum by (job, instance) (rate(parley_received_total{result="forbidden"}[5m])) > 0
          or sum by (job, instance) (rate(parley_inbox_received_total{result="forbidden"}[5m])) > 0
          or sum by (job, instance) (rate(parley_topic_received_total{result="forbidden"}[5m])) > 0
          or sum by (job, instance) (rate(parley_broadcast_unhandled_total{reason="forbidden"}[5m])) > 0
          or sum by (job, instance) (rate(parley_net_refused_total{reason="forbidden"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the policy of {{ $labels.instance }} keeps rejecting messages or connections"
          runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#the-policy-rejects-too-much-or-too-little
