# promtool test rules alerts_test.yml
# Each alert fires for the instance "bad", and not for "good".
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="parley",instance="bad"}', values: 0x30}
      - {series: 'up{job="parley",instance="good"}', values: 1x30}
    alert_rule_test:
      - alertname: ParleyNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad}
            exp_annotations:
              summary: bad cannot be scraped
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

  - interval: 1m
    input_series: # parley loses one pod permanently, and parley2 restarts one; later all are gone
      - {series: 'up{job="parley",instance="bad"}', values: 1x5 stale}
      - {series: 'up{job="parley",instance="good"}', values: 1x30 stale}
      - {series: 'up{job="parley2",instance="good"}', values: 1x5 stale _x3 1x20 stale}
    alert_rule_test:
      - alertname: ParleyNodesMissing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley}
            exp_annotations:
              summary: parley had 2 targets and has fewer now
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing
      - alertname: ParleyNoTargets
        eval_time: 20m
      - alertname: ParleyNoTargets
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus has no Parley targets
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

  - interval: 1m
    input_series:
      - {series: 'parley_members{job="parley",instance="bad",status="failed"}', values: 1x30}
      - {series: 'parley_leaves_away{job="parley",instance="bad"}', values: 0x30}
      - {series: 'parley_members{job="parley2",instance="good",status="failed"}', values: 0x30}
      - {series: 'parley_leaves_away{job="parley2",instance="good"}', values: 0x30}
      - {series: 'parley_members{job="parley3",instance="home",status="failed"}', values: 2x30}
      - {series: 'parley_leaves_away{job="parley3",instance="home"}', values: 2x30}
      - {series: 'parley_members{job="parley4",instance="home",status="failed"}', values: 3x30}
      - {series: 'parley_leaves_away{job="parley4",instance="home"}', values: 2x30}
    alert_rule_test:
      - alertname: ParleyMemberFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley}
            exp_annotations:
              summary: a member of parley is listed as failed
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing
          - exp_labels: {severity: warning, job: parley4}
            exp_annotations:
              summary: a member of parley4 is listed as failed
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-down-or-missing

  - interval: 1m
    input_series:
      - {series: 'parley_members{job="parley",instance="bad",status="alive"}', values: 1x30}
      - {series: 'parley_members{job="parley",instance="good",status="alive"}', values: 2x30}
      - {series: 'parley_members{job="parley",instance="leaf",status="alive"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley",instance="leaf"}', values: 2x30}
    alert_rule_test:
      - alertname: ParleyNodeCutOff
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad}
            exp_annotations:
              summary: bad sees at most half of the running nodes
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

  - interval: 1m
    input_series:
      - {series: 'parley_sent_total{job="parley",instance="bad",kind="send",outcome="unknown"}', values: 0+10x30}
      - {series: 'parley_sent_total{job="parley",instance="good",kind="send",outcome="unknown"}', values: 0+1x30}
      - {series: 'parley_sent_total{job="parley",instance="bad",kind="send",outcome="ok"}', values: 0+90x30}
      - {series: 'parley_sent_total{job="parley",instance="good",kind="send",outcome="ok"}', values: 0+99x30}
    alert_rule_test:
      - alertname: ParleySendsFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: over 5% of the messages sent by bad fail
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#sends-fail-or-time-out

  - interval: 1m
    input_series:
      - {series: 'parley_received_total{job="parley",instance="bad",kind="push",result="no_listener"}', values: 0+10x30}
      - {series: 'parley_received_total{job="parley",instance="good",kind="push",result="no_listener"}', values: 0+1x30}
      - {series: 'parley_received_total{job="parley",instance="bad",kind="push",result="handled"}', values: 0+90x30}
      - {series: 'parley_received_total{job="parley",instance="good",kind="push",result="handled"}', values: 0+99x30}
    alert_rule_test:
      - alertname: ParleyHandlersFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: over 5% of the messages for bad fail or have no listener
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

  - interval: 1m
    input_series:
      - {series: 'parley_pushes_lost_total{job="parley",instance="bad"}', values: 0x15 1x15}
      - {series: 'parley_pushes_lost_total{job="parley",instance="good"}', values: 5x30}
    alert_rule_test:
      - alertname: ParleyMessagesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad lost messages or created dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

  - interval: 1m
    input_series:
      - {series: 'parley_topic_copies_total{job="parley",instance="bad",outcome="dropped"}', values: 0x15 1x15}
      - {series: 'parley_topic_copies_total{job="parley",instance="good",outcome="dropped"}', values: 5x30}
      - {series: 'parley_topic_copies_total{job="parley",instance="good",outcome="sent"}', values: 0+10x30}
    alert_rule_test:
      - alertname: ParleyMessagesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad lost messages or created dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

  - interval: 1m
    input_series:
      - {series: 'parley_broadcast_unhandled_total{job="parley",instance="bad",reason="dropped"}', values: 0x15 1x15}
      - {series: 'parley_broadcast_unhandled_total{job="parley",instance="good",reason="dropped"}', values: 5x30}
      - {series: 'parley_broadcast_unhandled_total{job="parley",instance="good",reason="skipped"}', values: 0+10x30}
    alert_rule_test:
      - alertname: ParleyMessagesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad lost messages or created dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

  - interval: 1m
    input_series:
      - {series: 'parley_outbox_lost_total{job="parley",instance="bad"}', values: 0x15 1x15}
      - {series: 'parley_outbox_lost_total{job="parley",instance="good"}', values: 5x30}
    alert_rule_test:
      - alertname: ParleyMessagesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad lost messages or created dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

  - interval: 1m
    input_series:
      - {series: 'parley_outbox_dead_letters_total{job="parley",instance="bad"}', values: 0x15 1x15}
      - {series: 'parley_outbox_dead_letters_total{job="parley",instance="good"}', values: 5x30}
    alert_rule_test:
      - alertname: ParleyMessagesLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad lost messages or created dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#messages-are-lost

  - interval: 1m
    input_series:
      - {series: 'parley_outbox_oldest_seconds{job="parley",instance="bad"}', values: 0+60x30}
      - {series: 'parley_outbox_oldest_seconds{job="parley",instance="good"}', values: 30x30}
    alert_rule_test:
      - alertname: ParleyOutboxStalled
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: a message has waited in the outbox of bad for 15 minutes
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#jobs-do-not-run

  - interval: 1m
    input_series:
      - {series: 'parley_limit_used{job="parley",instance="bad",limit="streams"}', values: 81x30}
      - {series: 'parley_limit_used{job="parley",instance="good",limit="streams"}', values: 0x17 100x12}
      - {series: 'parley_limit{job="parley",instance="bad",limit="streams"}', values: 100x30}
      - {series: 'parley_limit{job="parley",instance="good",limit="streams"}', values: 100x30}
    alert_rule_test:
      - alertname: ParleyLimitNear
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad, limit: streams}
            exp_annotations:
              summary: bad uses over 80% of the limit streams
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-runs-out-of-resources

  - interval: 1m
    input_series:
      - {series: 'parley_strangers_total{job="parley",instance="bad",kind="foreign_streams"}', values: 0+1x30}
      - {series: 'parley_strangers_total{job="parley",instance="good",kind="foreign_streams"}', values: 0x15 9x15}
      - {series: 'parley_strangers_total{job="parley",instance="bad",kind="mute_streams"}', values: 0x30}
      - {series: 'parley_strangers_total{job="parley",instance="good",kind="mute_streams"}', values: 0+9x30}
    alert_rule_test:
      - alertname: ParleyAuthenticationFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad and a peer have mismatched keys or certificates
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-rejected

  - interval: 1m
    input_series:
      - {series: 'parley_certificate_rejected_timestamp_seconds{job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_certificate_rejected_timestamp_seconds{job="parley",instance="good"}', values: 1x5 0x25}
    alert_rule_test:
      - alertname: ParleyAuthenticationFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad and a peer have mismatched keys or certificates
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-is-rejected

  - interval: 1m
    input_series:
      - {series: 'parley_certificate_expiry_seconds{job="parley",instance="bad"}', values: 86400x30}
      - {series: 'parley_certificate_expiry_seconds{job="parley",instance="good"}', values: 2592000x30}
      - {series: 'parley_certificate_expiry_seconds{job="parley",instance="short"}', values: 86400x30}
      - {series: 'parley_certificate_lifetime_seconds{job="parley",instance="short"}', values: 172800x30}
    alert_rule_test:
      - alertname: ParleyCertificateExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the certificate of bad expires within a week
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

  - interval: 1m
    input_series:
      - {series: 'parley_handlers_troubled{trouble="crashing",job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_handlers_troubled{trouble="crashing",job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyHandlerCrashing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad}
            exp_annotations:
              summary: a handler of bad cannot start or keeps crashing
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

  - interval: 1m
    input_series:
      - {series: 'parley_handlers_troubled{trouble="frozen",job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_handlers_troubled{trouble="frozen",job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyHandlerFrozen
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad}
            exp_annotations:
              summary: a listener of bad is suspended, or all of its slots are stuck
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

  # An event handler keeps failing on one node. On the other, each failure succeeds on retry.
  - interval: 1m
    input_series:
      - {series: 'parley_handlers_troubled{trouble="failing",job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_handlers_troubled{trouble="failing",job="parley",instance="good"}', values: 0x30}
      - {series: 'parley_event_handler_failures_total{job="parley",instance="good"}', values: 0+1x30}
    alert_rule_test:
      - alertname: ParleyHandlerStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: a handler of bad keeps failing or deferring its messages or events
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

  - interval: 1m
    input_series:
      - {series: 'parley_handlers_troubled{trouble="not_now",job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_handlers_troubled{trouble="not_now",job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyHandlerStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: a handler of bad keeps failing or deferring its messages or events
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-handler-fails-or-hangs

  - interval: 1m
    input_series:
      - {series: 'parley_outbox_messages{state="dead",job="parley",instance="bad"}', values: 3x30}
      - {series: 'parley_outbox_messages{state="dead",job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyDeadLetters
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the outbox of bad has dead letters
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#jobs-do-not-run

  - interval: 1m
    input_series:
      - {series: 'parley_disk_free_bytes{job="parley",instance="bad"}', values: 1000000x30}
      - {series: 'parley_disk_free_bytes{job="parley",instance="good"}', values: 900000000x30}
      - {series: 'parley_disk_size_bytes{job="parley",instance="bad"}', values: 1000000000x30}
      - {series: 'parley_disk_size_bytes{job="parley",instance="good"}', values: 1000000000x30}
    alert_rule_test:
      - alertname: ParleyDiskNearlyFull
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the data directory of bad is nearly full
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-node-runs-out-of-resources

  - interval: 1m
    input_series:
      - {series: 'parley_reload_refused{job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_reload_refused{job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyReloadRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: bad failed to reload and is running with its old configuration
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#configurations-or-versions-differ

  - interval: 1m
    input_series:
      - {series: 'parley_inbox_received_total{result="forbidden",job="parley",instance="bad"}', values: 0+2x30}
      - {series: 'parley_inbox_received_total{result="forbidden",job="parley",instance="good"}', values: 7x30}
      - {series: 'parley_net_refused_total{reason="forbidden",job="parley",instance="dialed"}', values: 0+2x30}
      - {series: 'parley_net_refused_total{reason="no_listener",job="parley",instance="good"}', values: 0+2x30}
    alert_rule_test:
      - alertname: ParleyPolicyRejecting
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the policy of bad keeps rejecting messages or connections
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#the-policy-rejects-too-much-or-too-little
          - exp_labels: {severity: warning, job: parley, instance: dialed}
            exp_annotations:
              summary: the policy of dialed keeps rejecting messages or connections
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#the-policy-rejects-too-much-or-too-little

  - interval: 1m
    input_series:
      - {series: 'parley_certificate_renewal_overdue{job="parley",instance="bad"}', values: 1x30}
      - {series: 'parley_certificate_renewal_overdue{job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyRenewalOverdue
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the certificate of bad is not being renewed
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

  - interval: 1m
    input_series:
      - {series: 'parley_authority_expiry_seconds{job="parley",instance="bad"}', values: 86400x30}
      - {series: 'parley_authority_expiry_seconds{job="parley",instance="good"}', values: 8640000x30}
    alert_rule_test:
      - alertname: ParleyAuthorityExpiring
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad}
            exp_annotations:
              summary: the CA of bad expires within 30 days
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-certificate-is-expiring

  - interval: 1m
    input_series: # in parley, two members share only a leaf; parley2 is not split, and has one leaf with a home and one without
      - {series: 'parley_members{job="parley",instance="a",status="alive"}', values: 2x30}
      - {series: 'parley_leaves{job="parley",instance="a"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley",instance="a"}', values: 0x30}
      - {series: 'parley_members{job="parley",instance="b",status="alive"}', values: 2x30}
      - {series: 'parley_leaves{job="parley",instance="b"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley",instance="b"}', values: 0x30}
      - {series: 'parley_members{job="parley2",instance="a",status="alive"}', values: 3x30}
      - {series: 'parley_leaves{job="parley2",instance="a"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley2",instance="a"}', values: 0x30}
      - {series: 'parley_members{job="parley2",instance="b",status="alive"}', values: 3x30}
      - {series: 'parley_leaves{job="parley2",instance="b"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley2",instance="b"}', values: 0x30}
      - {series: 'parley_members{job="parley2",instance="leaf",status="alive"}', values: 3x30}
      - {series: 'parley_leaves{job="parley2",instance="leaf"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley2",instance="leaf"}', values: 2x30}
      - {series: 'parley_members{job="parley2",instance="homeless",status="alive"}', values: 1x30}
      - {series: 'parley_leaves{job="parley2",instance="homeless"}', values: 1x30}
      - {series: 'parley_leaf_homes{job="parley2",instance="homeless"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyClusterSplit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley}
            exp_annotations:
              summary: the running members of parley do not all list each other
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

  - interval: 1m
    input_series: # "lone" has never had a peer
      - {series: 'parley_members{job="parley",instance="bad",status="alive"}', values: 1x30}
      - {series: 'parley_members_missing{job="parley",instance="bad"}', values: 2x30}
      - {series: 'parley_seeds_dead{job="parley",instance="bad"}', values: 0x30}
      - {series: 'parley_members{job="parley",instance="seedless",status="alive"}', values: 1x30}
      - {series: 'parley_members_missing{job="parley",instance="seedless"}', values: 0x30}
      - {series: 'parley_seeds_dead{job="parley",instance="seedless"}', values: 1x30}
      - {series: 'parley_members{job="parley",instance="lone",status="alive"}', values: 1x30}
      - {series: 'parley_members_missing{job="parley",instance="lone"}', values: 0x30}
      - {series: 'parley_seeds_dead{job="parley",instance="lone"}', values: 0x30}
      - {series: 'parley_members{job="parley",instance="joined",status="alive"}', values: 2x30}
      - {series: 'parley_members_missing{job="parley",instance="joined"}', values: 0x30}
      - {series: 'parley_seeds_dead{job="parley",instance="joined"}', values: 1x30}
      - {series: 'parley_members{job="parley",instance="good",status="alive"}', values: 2x30}
      - {series: 'parley_members_missing{job="parley",instance="good"}', values: 0x30}
      - {series: 'parley_seeds_dead{job="parley",instance="good"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyNodeIsolated
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad}
            exp_annotations:
              summary: bad cannot reach any of its known peers
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members
          - exp_labels: {severity: critical, job: parley, instance: seedless}
            exp_annotations:
              summary: seedless cannot reach any of its known peers
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members
      - alertname: ParleySeedDead
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: joined}
            exp_annotations:
              summary: a seed of joined is not responding
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-split-cluster-or-missing-members

  - interval: 1m
    input_series:
      - {series: 'parley_store_faults{job="parley",instance="bad",store="outbox",fault="disabled"}', values: 1x30}
      - {series: 'parley_store_faults{job="parley",instance="bad",store="maps",fault="write_error"}', values: 1x30}
      - {series: 'parley_store_faults{job="parley",instance="bad",store="inbox",fault="damaged"}', values: 1x30}
      - {series: 'parley_store_faults{job="parley",instance="good",store="outbox",fault="write_error"}', values: 1x10 0x20}
      - {series: 'parley_store_faults{job="parley",instance="good",store="outbox",fault="damaged"}', values: 0x30}
    alert_rule_test:
      - alertname: ParleyStoreFailing
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley, instance: bad, store: outbox}
            exp_annotations:
              summary: bad cannot write to its outbox
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#damaged-files-and-failing-writes
          - exp_labels: {severity: critical, job: parley, instance: bad, store: maps}
            exp_annotations:
              summary: bad cannot write to its maps
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#damaged-files-and-failing-writes
      - alertname: ParleyStoreDamaged
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley, instance: bad, store: inbox}
            exp_annotations:
              summary: bad found corruption in its inbox
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#damaged-files-and-failing-writes

  - interval: 1m
    input_series:
      - {series: 'parley_replication_has_leader{job="parley-down",instance="a"}', values: 0x30}
      - {series: 'parley_replication_has_leader{job="parley",instance="a"}', values: 1x19 0 1x10}
      - {series: 'parley_replication_has_leader{job="parley",instance="b"}', values: 0x30}
      - {series: 'parley_replication_is_leader{job="parley-down",instance="a"}', values: 0x30}
      - {series: 'parley_replication_is_leader{job="parley-degraded",instance="a"}', values: 1x30}
      - {series: 'parley_replication_is_leader{job="parley",instance="a"}', values: 1x30}
      - {series: 'parley_replication_servers{job="parley-down",instance="a",state="missing"}', values: 2x30}
      - {series: 'parley_replication_servers{job="parley-degraded",instance="a",state="missing"}', values: 1x17 0x12}
      - {series: 'parley_replication_servers{job="parley-degraded",instance="a",state="stopped"}', values: 0x17 1x12}
      - {series: 'parley_replication_servers{job="parley",instance="a",state="current"}', values: 3x30}
      - {series: 'parley_replication_servers{job="parley",instance="a",state="lagging"}', values: 0x17 1x3 0x8}
      - {series: 'parley_replication_problem{job="parley-degraded",instance="b"}', values: 1x30}
      - {series: 'parley_replication_problem{job="parley",instance="a"}', values: 0x30}
      - {series: 'parley_shared_outbox_info{job="parley-degraded",instance="a",servers="a,b,c"}', values: 1x30}
      - {series: 'parley_shared_outbox_info{job="parley-degraded",instance="w",servers="a"}', values: 1x30}
      - {series: 'parley_shared_outbox_info{job="parley",instance="a",servers="a,b,c"}', values: 1x30}
      - {series: 'parley_shared_outbox_info{job="parley",instance="w",servers="a,b,c"}', values: 1x30}
    alert_rule_test:
      - alertname: ParleyOutboxNoLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: parley-down}
            exp_annotations:
              summary: the replicated outbox of parley-down has no leader
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded
      - alertname: ParleyOutboxDegraded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley-degraded}
            exp_annotations:
              summary: a replica of the outbox of parley-degraded is missing or behind
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded
      - alertname: ParleyOutboxServerProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley-degraded, instance: b}
            exp_annotations:
              summary: the outbox server b needs attention
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded
      - alertname: ParleyOutboxListsDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: parley-degraded}
            exp_annotations:
              summary: the nodes of parley-degraded disagree about --outbox-at
              runbook_url: https://github.com/parley-mesh/parley/blob/main/docs/operations/troubleshooting.md#a-shared-outbox-is-unavailable-or-degraded
