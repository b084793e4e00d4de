# Tests of when each alert fires and when it does not: `promtool test rules deploy/prometheus/tests.yml`.
# A series `a+bxN` begins at a and grows by b in each of N steps of `interval`.

rule_files:
  - rules.yml

evaluation_interval: 1m

tests:
  - name: a healthy cluster is quiet
    interval: 1m
    input_series:
      - {series: 'up{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'up{job="emnetchain",instance="b"}', values: '1x120'}
      - {series: 'emnetchain_raft_has_leader{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'emnetchain_raft_has_leader{job="emnetchain",instance="b"}', values: '1x120'}
      - {series: 'emnetchain_raft_is_leader{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'emnetchain_raft_is_leader{job="emnetchain",instance="b"}', values: '0x120'}
      - {series: 'emnetchain_raft_peer_silence_seconds{job="emnetchain",instance="a",peer="2"}', values: '0.1x120'}
      - {series: 'emnetchain_raft_peer_silence_seconds{job="emnetchain",instance="b",peer="1"}', values: '0.1x120'}
      - {series: 'emnetchain_raft_failure_tolerance{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'emnetchain_raft_members{job="emnetchain",instance="a",kind="voter"}', values: '3x120'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'emnetchain_draining{job="emnetchain",instance="a"}', values: '0x120'}
      - {series: 'emnetchain_replicas_differ{job="emnetchain",instance="a"}', values: '0x120'}
      - {series: 'emnetchain_raft_leader_changes_total{job="emnetchain",instance="a"}', values: '1x120'}
      - {series: 'emnetchain_raft_proposals_retried_total{job="emnetchain",instance="a"}', values: '0x120'}
      - {series: 'emnetchain_raft_peer_lag_entries{job="emnetchain",instance="a",peer="2"}', values: '3x120'}
      - {series: 'emnetchain_build_info{job="emnetchain",instance="a",version="1"}', values: '1x120'}
      - {series: 'emnetchain_raft_log_fsync_seconds_bucket{job="emnetchain",instance="a",le="0.0128"}', values: '0+60x120'}
      - {series: 'emnetchain_raft_log_fsync_seconds_bucket{job="emnetchain",instance="a",le="+Inf"}', values: '0+60x120'}
      - {series: 'emnetchain_commit_seconds_bucket{job="emnetchain",instance="a",le="0.0128"}', values: '0+60x120'}
      - {series: 'emnetchain_commit_seconds_bucket{job="emnetchain",instance="a",le="+Inf"}', values: '0+60x120'}
      - {series: 'emnetchain_oldest_proposal_seconds{job="emnetchain",instance="a"}', values: '0.2x120'}
      - {series: 'emnetchain_disk_pending_seconds{job="emnetchain",instance="a",what="log"}', values: '0.1x120'}
      - {series: 'emnetchain_disk_free_bytes{job="emnetchain",instance="a"}', values: '50000000000x120'}
      - {series: 'emnetchain_disk_size_bytes{job="emnetchain",instance="a"}', values: '100000000000x120'}
      - {series: 'emnetchain_backup_timestamp_seconds{job="emnetchain",instance="a"}', values: '0x120'}
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="a"}', values: '5x120'}
      - {series: 'emnetchain_repairs_total{job="emnetchain",instance="a",outcome="linked"}', values: '0+1x120'}
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="a",chain="default"}', values: '0x60 1 0x59'}
      - {series: 'emnetchain_rejected_total{job="emnetchain",instance="a",reason="junk"}', values: '0+60x120'}
      - {series: 'process_open_fds{job="emnetchain",instance="a"}', values: '100x120'}
      - {series: 'process_max_fds{job="emnetchain",instance="a"}', values: '1000x120'}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 119m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 61m, exp_samples: [{labels: '{}', value: 0}]}

  - name: a majority is lost
    interval: 15s
    input_series:
      - {series: 'up{job="emnetchain",instance="a"}', values: '1x40'}
      - {series: 'up{job="emnetchain",instance="b"}', values: '0x40'}
      - {series: 'emnetchain_raft_has_leader{job="emnetchain",instance="a"}', values: '1x4 0x20 1x16'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x4 0x20 1x16'}
      - {series: 'emnetchain_draining{job="emnetchain",instance="a"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EMNetChainNoLeader
      - eval_time: 3m
        alertname: EMNetChainNoLeader
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: critical}
            exp_annotations:
              summary: "emnetchain: the cluster has no leader, so client requests are waiting"
              runbook: deploy/RUNBOOK.md#no-leader
      - eval_time: 3m
        alertname: EMNetChainNotReady
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a is running but cannot serve clients; see /readyz for the reason"
              runbook: deploy/RUNBOOK.md#not-ready
      - eval_time: 3m
        alertname: EMNetChainInstanceDown
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: b, severity: warning}
            exp_annotations:
              summary: "b is down, or Prometheus cannot scrape it"
              runbook: deploy/RUNBOOK.md#members-down
      - eval_time: 8m
        alertname: EMNetChainNoLeader

  - name: a follower dies, and its silence counts only where the leader tells it
    interval: 15s
    input_series:
      - {series: 'emnetchain_raft_is_leader{job="emnetchain",instance="a"}', values: '1x40'}
      - {series: 'emnetchain_raft_is_leader{job="emnetchain",instance="b"}', values: '0x40'}
      - {series: 'emnetchain_raft_peer_silence_seconds{job="emnetchain",instance="a",peer="3"}', values: '0x4 0+15x20 0x16'}
      - {series: 'emnetchain_raft_peer_silence_seconds{job="emnetchain",instance="b",peer="1"}', values: '99x40'}
      - {series: 'emnetchain_raft_failure_tolerance{job="emnetchain",instance="a"}', values: '1x4 0x20 1x16'}
      - {series: 'emnetchain_raft_members{job="emnetchain",instance="a",kind="voter"}', values: '3x40'}
    alert_rule_test:
      - eval_time: 4m
        alertname: EMNetChainMembersDown
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the leader has lost contact with 1 of the instances"
              runbook: deploy/RUNBOOK.md#members-down
      - eval_time: 4m
        alertname: EMNetChainFailureToleranceZero
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: critical}
            exp_annotations:
              summary: "emnetchain: if one more instance fails, the cluster loses its quorum and stops serving"
              runbook: deploy/RUNBOOK.md#no-failure-may-follow
      - eval_time: 8m
        alertname: EMNetChainMembersDown
      - eval_time: 8m
        alertname: EMNetChainFailureToleranceZero

  - name: an instance that is alone survives no failure, and that is as it should be
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_failure_tolerance{job="emnetchain",instance="a"}', values: '0x20'}
      - {series: 'emnetchain_raft_members{job="emnetchain",instance="a",kind="voter"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: EMNetChainFailureToleranceZero

  - name: the registry of one instance differs from the others'
    interval: 15s
    input_series:
      - {series: 'emnetchain_replicas_differ{job="emnetchain",instance="a"}', values: '0x40'}
      - {series: 'emnetchain_replicas_differ{job="emnetchain",instance="b"}', values: '0x4 1x20 0x16'}
    alert_rule_test:
      - eval_time: 45s
        alertname: EMNetChainReplicasDiffer
      - eval_time: 2m
        alertname: EMNetChainReplicasDiffer
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: b, severity: critical}
            exp_annotations:
              summary: "b: its copy of the registry has diverged from the other instances, so it has stopped serving"
              runbook: deploy/RUNBOOK.md#replicas-differ
      - eval_time: 8m
        alertname: EMNetChainReplicasDiffer

  - name: the leader keeps changing, and proposals are made again
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_leader_changes_total{job="emnetchain",instance="a"}', values: '1+1x30'}
      - {series: 'emnetchain_raft_proposals_retried_total{job="emnetchain",instance="a"}', values: '0+30x30'}
      - {series: 'emnetchain_raft_peer_lag_entries{job="emnetchain",instance="a",peer="2"}', values: '20000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: EMNetChainLeaderFlapping
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the leader changed 15 times in 15 minutes"
              runbook: deploy/RUNBOOK.md#the-leader-keeps-changing
      - eval_time: 20m
        alertname: EMNetChainProposalsFailing
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a keeps retrying Raft proposals"
              runbook: deploy/RUNBOOK.md#proposals-fail
      - eval_time: 20m
        alertname: EMNetChainMemberLagging
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, peer: "2", severity: warning}
            exp_annotations:
              summary: "emnetchain: instance 2 is 20000 log entries behind the leader"
              runbook: deploy/RUNBOOK.md#a-member-lags

  - name: the network between the instances half works
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_peer_fault{job="emnetchain",instance="a",peer="2",fault="large_packets"}', values: '_ 1x3 stale'}
      - {series: 'emnetchain_raft_peer_fault{job="emnetchain",instance="b",peer="3",fault="unreachable"}', values: '_ 1x3 stale'}
      - {series: 'emnetchain_raft_peer_fault{job="emnetchain",instance="c",peer="1",fault="dns"}', values: '_ 1x3 stale'}
      - {series: 'emnetchain_raft_handovers_total{job="emnetchain",instance="a",reason="stalled"}', values: '0 1x20'}
      - {series: 'emnetchain_raft_handovers_total{job="emnetchain",instance="c",reason="stalled"}', values: '0 1x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: EMNetChainLargePacketsLost
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, peer: "2", fault: large_packets, severity: warning}
            exp_annotations:
              summary: "large packets from a to instance 2 are lost; check the MTU"
              runbook: deploy/RUNBOOK.md#partial-failures
      - eval_time: 3m
        alertname: EMNetChainPeerUnreachable
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: b, peer: "3", fault: unreachable, severity: warning}
            exp_annotations:
              summary: "b cannot connect to instance 3, although both are running"
              runbook: deploy/RUNBOOK.md#partial-failures
      - eval_time: 8m
        alertname: EMNetChainLeaderStalled
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: c, reason: stalled, severity: warning}
            exp_annotations:
              summary: "c gave up the leadership, because its commits or its disk had stalled"
              runbook: deploy/RUNBOOK.md#partial-failures
      - {eval_time: 2m, alertname: EMNetChainPeerNameFails, exp_alerts: []}
      - eval_time: 4m
        alertname: EMNetChainPeerNameFails
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: c, peer: "1", fault: dns, severity: warning}
            exp_annotations:
              summary: "c reaches instance 1, but not by its DNS name"
              runbook: deploy/RUNBOOK.md#partial-failures
      - {eval_time: 8m, alertname: EMNetChainLargePacketsLost, exp_alerts: []}
      - {eval_time: 8m, alertname: EMNetChainPeerUnreachable, exp_alerts: []}
      - {eval_time: 20m, alertname: EMNetChainLeaderStalled, exp_alerts: []}

  - name: an upgrade is left half done
    interval: 1m
    input_series:
      - {series: 'emnetchain_build_info{job="emnetchain",instance="a",version="1"}', values: '1x120'}
      - {series: 'emnetchain_build_info{job="emnetchain",instance="b",version="2"}', values: '1x120'}
    alert_rule_test:
      - eval_time: 30m
        alertname: EMNetChainVersionsDiffer
      - eval_time: 90m
        alertname: EMNetChainVersionsDiffer
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the instances have run different versions for an hour; an upgrade may be unfinished"
              runbook: deploy/RUNBOOK.md#versions-differ

  - name: the disk hangs
    interval: 15s
    input_series:
      - {series: 'emnetchain_disk_pending_seconds{job="emnetchain",instance="a",what="log"}', values: '0x8 10 25 0x20'}
      - {series: 'emnetchain_oldest_proposal_seconds{job="emnetchain",instance="a"}', values: '0x8 10 25 0x20'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EMNetChainDiskHangs
      - eval_time: 4m
        alertname: EMNetChainDiskHangs
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, what: log, severity: critical}
            exp_annotations:
              summary: "a: a disk write (log) has hung for 25s"
              runbook: deploy/RUNBOOK.md#the-disk-hangs
      - eval_time: 6m
        alertname: EMNetChainDiskHangs

  - name: answers are stuck
    interval: 15s
    input_series:
      - {series: 'emnetchain_oldest_proposal_seconds{job="emnetchain",instance="a"}', values: '0x8 5+15x20'}
    alert_rule_test:
      - eval_time: 1m
        alertname: EMNetChainAnswersStuck
      - eval_time: 4m
        alertname: EMNetChainAnswersStuck
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: critical}
            exp_annotations:
              summary: "a: a request has been waiting to be committed for 1m 50s"
              runbook: deploy/RUNBOOK.md#answers-are-stuck

  - name: the disk is slow
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_log_fsync_seconds_bucket{job="emnetchain",instance="a",le="0.5"}', values: '0+0x30'}
      - {series: 'emnetchain_raft_log_fsync_seconds_bucket{job="emnetchain",instance="a",le="1"}', values: '0+60x30'}
      - {series: 'emnetchain_raft_log_fsync_seconds_bucket{job="emnetchain",instance="a",le="+Inf"}', values: '0+60x30'}
      - {series: 'emnetchain_commit_seconds_bucket{job="emnetchain",instance="a",le="1"}', values: '0+0x30'}
      - {series: 'emnetchain_commit_seconds_bucket{job="emnetchain",instance="a",le="2"}', values: '0+60x30'}
      - {series: 'emnetchain_commit_seconds_bucket{job="emnetchain",instance="a",le="+Inf"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: EMNetChainFsyncSlow
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: the p99 fsync latency of the Raft log is 995ms"
              runbook: deploy/RUNBOOK.md#the-disk-is-slow
      - eval_time: 15m
        alertname: EMNetChainAnswersSlow
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: the p99 commit latency is 1.99s"
              runbook: deploy/RUNBOOK.md#answers-are-slow

  - name: the disk fills
    interval: 5m
    input_series:
      # Two disks of 100 GB: the first has 20 GB free and loses 1 GB an hour; the second has 4 GB free.
      - {series: 'emnetchain_disk_free_bytes{job="emnetchain",instance="a"}', values: '20000000000-83333333x120'}
      - {series: 'emnetchain_disk_size_bytes{job="emnetchain",instance="a"}', values: '100000000000x120'}
      - {series: 'emnetchain_disk_free_bytes{job="emnetchain",instance="b"}', values: '4000000000x120'}
      - {series: 'emnetchain_disk_size_bytes{job="emnetchain",instance="b"}', values: '100000000000x120'}
    alert_rule_test:
      - eval_time: 2h
        alertname: EMNetChainStoreGrowth
      - eval_time: 8h
        alertname: EMNetChainStoreGrowth
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: at the current rate, the disk will be full within four days"
              runbook: deploy/RUNBOOK.md#the-disk-fills
      - eval_time: 8h
        alertname: EMNetChainDiskAlmostFull
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: b, severity: critical}
            exp_annotations:
              summary: "b: the disk is almost full; the instance exits if it fills up"
              runbook: deploy/RUNBOOK.md#the-disk-fills

  - name: no backups are made
    interval: 1h
    input_series:
      - {series: 'emnetchain_backup_timestamp_seconds{job="emnetchain",instance="a"}', values: '0x60'}
      - {series: 'emnetchain_backup_timestamp_seconds{job="emnetchain",instance="b"}', values: '0x60'}
      # The alert waits until Prometheus has two days of data on this cluster.
      - {series: 'emnetchain_backup_timestamp_seconds{job="new",instance="a"}', values: '_x47 0x13'}
    alert_rule_test:
      - eval_time: 48h
        alertname: EMNetChainNoBackup
      - eval_time: 50h
        alertname: EMNetChainNoBackup
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the registry has not been backed up for two days"
              runbook: deploy/RUNBOOK.md#no-backup

  - name: backups were made, and then no more
    interval: 1h
    input_series:
      # The instance that served the backups has restarted, and no other instance has served a backup.
      - {series: 'emnetchain_backup_timestamp_seconds{job="emnetchain",instance="a"}', values: '86400x40 0x100'}
      - {series: 'emnetchain_backup_timestamp_seconds{job="emnetchain",instance="b"}', values: '0x140'}
    alert_rule_test:
      - eval_time: 71h
        alertname: EMNetChainNoBackup
      - eval_time: 75h
        alertname: EMNetChainNoBackup
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the registry has not been backed up for two days"
              runbook: deploy/RUNBOOK.md#no-backup

  - name: a certificate ends at a release without the time of the warning, and one without TLS
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="a"}', values: '1818000x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="b"}', values: '0x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="c"}', values: '67090118400x120'}
    alert_rule_test:
      - eval_time: 55m
        alertname: EMNetChainCertificateEnds
      - eval_time: 2h
        alertname: EMNetChainCertificateEnds
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: its Raft certificate or the cluster's CA expires in 20 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends

  - name: a certificate for clients ends at a release without the time of the warning
    interval: 1m
    input_series:
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="a"}', values: '1818000x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="b"}', values: '0x120'}
    alert_rule_test:
      - eval_time: 55m
        alertname: EMNetChainClientCertificateEnds
      - eval_time: 2h
        alertname: EMNetChainClientCertificateEnds
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: its TLS certificate for clients expires in 20 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends

  - name: raft certificates with a third of their lifetime left, and two with a sixth after an hour
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-90"}', values: '2592000x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-90"}', values: '1296000x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-64"}', values: '1843200x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-64"}', values: '921600x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-45"}', values: '1296000x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-45"}', values: '648000x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-6"}', values: '172800x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-6"}', values: '86400x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="late-90"}', values: '1299600x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="late-90"}', values: '3600x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="late-6"}', values: '90000x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="late-6"}', values: '3600x120'}
      - {series: 'emnetchain_raft_certificate_expiry_timestamp_seconds{job="emnetchain",instance="none"}', values: '0x120'}
      - {series: 'emnetchain_raft_certificate_warning_timestamp_seconds{job="emnetchain",instance="none"}', values: '0x120'}
    alert_rule_test:
      - eval_time: 70m
        alertname: EMNetChainCertificateEnds
      - eval_time: 2h
        alertname: EMNetChainCertificateEnds
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: late-90, severity: warning}
            exp_annotations:
              summary: "late-90: its Raft certificate or the cluster's CA expires in 14 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends
          - exp_labels: {job: emnetchain, instance: late-6, severity: warning}
            exp_annotations:
              summary: "late-6: its Raft certificate or the cluster's CA expires in 0 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends

  - name: client certificates with a third of their lifetime left, and two with a sixth after an hour
    interval: 1m
    input_series:
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-90"}', values: '2592000x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-90"}', values: '1296000x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-64"}', values: '1843200x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-64"}', values: '921600x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-45"}', values: '1296000x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-45"}', values: '648000x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="healthy-6"}', values: '172800x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="healthy-6"}', values: '86400x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="late-90"}', values: '1299600x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="late-90"}', values: '3600x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="late-6"}', values: '90000x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="late-6"}', values: '3600x120'}
      - {series: 'emnetchain_client_certificate_expiry_timestamp_seconds{job="emnetchain",instance="none"}', values: '0x120'}
      - {series: 'emnetchain_client_certificate_warning_timestamp_seconds{job="emnetchain",instance="none"}', values: '0x120'}
    alert_rule_test:
      - eval_time: 70m
        alertname: EMNetChainClientCertificateEnds
      - eval_time: 2h
        alertname: EMNetChainClientCertificateEnds
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: late-90, severity: warning}
            exp_annotations:
              summary: "late-90: its TLS certificate for clients expires in 14 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends
          - exp_labels: {job: emnetchain, instance: late-6, severity: warning}
            exp_annotations:
              summary: "late-6: its TLS certificate for clients expires in 0 days"
              runbook: deploy/RUNBOOK.md#a-certificate-ends

  - name: a repair waits and a chain stays broken, as every instance sees it
    interval: 1m
    input_series:
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="a"}', values: '0x5 2x40'}
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="b"}', values: '0x5 2x40'}
      - {series: 'emnetchain_repairs_total{job="emnetchain",instance="a",outcome="linked"}', values: '7x45'}
      - {series: 'emnetchain_repairs_total{job="emnetchain",instance="a",outcome="expired"}', values: '0+1x45'}
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="a",chain="blue"}', values: '0x5 1x40'}
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="b",chain="blue"}', values: '0x5 1x40'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainChainBroken
      - eval_time: 10m
        alertname: EMNetChainChainBroken
        exp_alerts:
          - exp_labels: {job: emnetchain, chain: blue, severity: warning}
            exp_annotations:
              summary: "emnetchain: room blue has 1 broken links"
              runbook: deploy/RUNBOOK.md#a-chain-is-broken
      - eval_time: 15m
        alertname: EMNetChainRepairStuck
      - eval_time: 30m
        alertname: EMNetChainRepairStuck
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: legacy repairs are pending, and no repair has completed for 15 minutes"
              runbook: deploy/RUNBOOK.md#repairs-wait

  - name: an attack, and the end of the descriptors
    interval: 1m
    input_series:
      - {series: 'emnetchain_rejected_total{job="emnetchain",instance="a",reason="junk"}', values: '0+6000x30'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x30'}
      - {series: 'process_open_fds{job="emnetchain",instance="a"}', values: '900x30'}
      - {series: 'process_max_fds{job="emnetchain",instance="a"}', values: '1000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: EMNetChainManyTurnedAway
        exp_alerts:
          - exp_labels: {job: emnetchain, reason: junk, severity: warning}
            exp_annotations:
              summary: "emnetchain: 100 requests or connections a second are being rejected, with the reason junk"
              runbook: deploy/RUNBOOK.md#many-are-turned-away
      - eval_time: 20m
        alertname: EMNetChainFilesRunOut
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: few file descriptors are left for new clients"
              runbook: deploy/RUNBOOK.md#files-run-out

  - name: a total outage is critical under any job name, until an instance is back
    interval: 1m
    input_series:
      - {series: 'up{job="emnetchain",instance="a"}', values: '1x4 0x9 1x5'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x4 stale _x9 1x5'}
      - {series: 'up{job="kubernetes-pods",instance="a"}', values: '1x4 0x9 1x5'}
      - {series: 'emnetchain_ready{job="kubernetes-pods",instance="a"}', values: '1x4 stale _x9 1x5'}
      - {series: 'up{job="kubernetes-pods",instance="other-program"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 4m
        alertname: EMNetChainDown
      - eval_time: 6m
        alertname: EMNetChainDown
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: critical}
            exp_annotations:
              summary: "emnetchain: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage
          - exp_labels: {job: kubernetes-pods, severity: critical}
            exp_annotations:
              summary: "kubernetes-pods: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage
      - eval_time: 15m
        alertname: EMNetChainDown

  - name: targets vanish from discovery beside a healthy cluster, and the alert keeps firing
    interval: 1m
    input_series:
      - {series: 'up{job="kubernetes-pods",instance="a"}', values: '1x4 stale'}
      - {series: 'emnetchain_ready{job="kubernetes-pods",instance="a"}', values: '1x4 stale'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x1500'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainDown
        exp_alerts:
          - exp_labels: {job: kubernetes-pods, severity: critical}
            exp_annotations:
              summary: "kubernetes-pods: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage
      - eval_time: 25h
        alertname: EMNetChainDown
        exp_alerts:
          - exp_labels: {job: kubernetes-pods, severity: critical}
            exp_annotations:
              summary: "kubernetes-pods: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage

  - name: no cluster was ever discovered
    interval: 1m
    input_series:
      - {series: 'up{job="kubernetes-pods",instance="other-program"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: EMNetChainDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "EMNetChain: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage

  - name: one cluster never started, and one runs without a ready instance
    interval: 1m
    input_series:
      - {series: 'up{job="emnetchain",instance="a"}', values: '0x5'}
      - {series: 'emnetchain_ready{job="kubernetes-pods",instance="a"}', values: '0x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: EMNetChainDown
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: critical}
            exp_annotations:
              summary: "emnetchain: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage
          - exp_labels: {job: kubernetes-pods, severity: critical}
            exp_annotations:
              summary: "kubernetes-pods: no instance is up and ready"
              runbook: deploy/RUNBOOK.md#total-outage

  - name: in a shared job, only our targets raise alerts
    interval: 1m
    input_series:
      - {series: 'up{job="kubernetes-pods",instance="a"}', values: '1 0x9'}
      - {series: 'emnetchain_ready{job="kubernetes-pods",instance="a"}', values: '1 stale'}
      - {series: 'up{job="kubernetes-pods",instance="b",app_kubernetes_io_name="emnetchain"}', values: '0x10'}
      - {series: 'emnetchain_ready{job="kubernetes-pods",instance="c"}', values: '1x10'}
      - {series: 'up{job="kubernetes-pods",instance="other-program"}', values: '0x10'}
      - {series: 'process_open_fds{job="kubernetes-pods",instance="c"}', values: '900x10'}
      - {series: 'process_max_fds{job="kubernetes-pods",instance="c"}', values: '1000x10'}
      - {series: 'process_open_fds{job="kubernetes-pods",instance="busy-program"}', values: '900x10'}
      - {series: 'process_max_fds{job="kubernetes-pods",instance="busy-program"}', values: '1000x10'}
    alert_rule_test:
      - eval_time: 9m
        alertname: EMNetChainDown
      - eval_time: 9m
        alertname: EMNetChainInstanceDown
        exp_alerts:
          - exp_labels: {job: kubernetes-pods, instance: a, severity: warning}
            exp_annotations:
              summary: "a is down, or Prometheus cannot scrape it"
              runbook: deploy/RUNBOOK.md#members-down
          - exp_labels: {job: kubernetes-pods, instance: b, app_kubernetes_io_name: emnetchain, severity: warning}
            exp_annotations:
              summary: "b is down, or Prometheus cannot scrape it"
              runbook: deploy/RUNBOOK.md#members-down
      - eval_time: 9m
        alertname: EMNetChainFilesRunOut
        exp_alerts:
          - exp_labels: {job: kubernetes-pods, instance: c, severity: warning}
            exp_annotations:
              summary: "c: few file descriptors are left for new clients"
              runbook: deploy/RUNBOOK.md#files-run-out

  - name: refused addresses matter where they outnumber the joins
    interval: 1m
    input_series:
      - {series: 'emnetchain_v2_errors_total{job="emnetchain",instance="a",code="BAD_ADDRESS"}', values: '0+2x20'}
      - {series: 'emnetchain_v2_joins_total{job="emnetchain",instance="a"}', values: '0x20'}
      - {series: 'emnetchain_v2_resumes_total{job="emnetchain",instance="a"}', values: '0x20'}
      - {series: 'emnetchain_v2_errors_total{job="kubernetes-pods",instance="a",code="BAD_ADDRESS"}', values: '0+2x20'}
      - {series: 'emnetchain_v2_joins_total{job="kubernetes-pods",instance="a"}', values: '0+10x20'}
      - {series: 'emnetchain_v2_resumes_total{job="kubernetes-pods",instance="a"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: EMNetChainAddressesRefused
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: most joins fail with BAD_ADDRESS"
              runbook: deploy/RUNBOOK.md#addresses-are-refused

  - name: a table that fills alerts before its bound, once per cluster, and clears
    interval: 1m
    input_series:
      - {series: 'emnetchain_clients{job="emnetchain",instance="a"}', values: '800x9 850x9 700x5'}
      - {series: 'emnetchain_clients{job="emnetchain",instance="b"}', values: '800x9 849x9 700x5'}
      - {series: 'emnetchain_clients_max{job="emnetchain",instance="a"}', values: '1000x25'}
      - {series: 'emnetchain_clients_max{job="emnetchain",instance="b"}', values: '1000x25'}
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="a"}', values: '0x9 90x9 0x5'}
      - {series: 'emnetchain_repairs_max{job="emnetchain",instance="a"}', values: '100x25'}
      - {series: 'emnetchain_peers{job="emnetchain",instance="a"}', values: '0x9 190x9 0x5'}
      - {series: 'emnetchain_peers_max{job="emnetchain",instance="a"}', values: '200x25'}
    alert_rule_test:
      - eval_time: 14m
        alertname: EMNetChainRegistryNearBound
      - eval_time: 16m
        alertname: EMNetChainRegistryNearBound
        exp_alerts:
          - exp_labels: {job: emnetchain, setting: clients_max, severity: warning}
            exp_annotations:
              summary: "emnetchain: 85% of clients_max is in use"
              runbook: deploy/RUNBOOK.md#a-bound-is-near
          - exp_labels: {job: emnetchain, setting: repairs_max, severity: warning}
            exp_annotations:
              summary: "emnetchain: 90% of repairs_max is in use"
              runbook: deploy/RUNBOOK.md#a-bound-is-near
          - exp_labels: {job: emnetchain, setting: peers_max, severity: warning}
            exp_annotations:
              summary: "emnetchain: 95% of peers_max is in use"
              runbook: deploy/RUNBOOK.md#a-bound-is-near
      - eval_time: 22m
        alertname: EMNetChainRegistryNearBound

  - name: an evicted state alerts for an hour, and an evicted client does not
    interval: 1m
    input_series:
      - {series: 'emnetchain_made_room_total{job="emnetchain",instance="a",what="state"}', values: '0x10 1x70'}
      - {series: 'emnetchain_made_room_total{job="emnetchain",instance="a",what="client"}', values: '0+1x80'}
    alert_rule_test:
      - eval_time: 9m
        alertname: EMNetChainStatesEvicted
      - eval_time: 13m
        alertname: EMNetChainStatesEvicted
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: the states of empty rooms are deleted before their 30 days are over"
              runbook: deploy/RUNBOOK.md#states-are-evicted
      - eval_time: 75m
        alertname: EMNetChainStatesEvicted

  - name: client connections of all listeners count towards their bound, and HTTP does not
    interval: 1m
    input_series:
      - {series: 'emnetchain_connections{job="emnetchain",instance="a",listener="chain"}', values: '70x10'}
      - {series: 'emnetchain_connections{job="emnetchain",instance="a",listener="repair"}', values: '15x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="a"}', values: '100x10'}
      - {series: 'emnetchain_connections{job="emnetchain",instance="b",listener="chain"}', values: '70x10'}
      - {series: 'emnetchain_connections{job="emnetchain",instance="b",listener="http"}', values: '15x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="b"}', values: '100x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainConnectionsNearBound
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: 85% of its session limit is in use"
              runbook: deploy/RUNBOOK.md#a-bound-is-near

  - name: the bound of an instance is the number of sessions that fit
    interval: 1m
    input_series:
      - {series: 'emnetchain_connections{job="emnetchain",instance="a",listener="chain"}', values: '735x10'}
      - {series: 'emnetchain_connections_max{job="emnetchain",instance="a"}', values: '1000x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="a"}', values: '875x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainConnectionsNearBound
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, severity: warning}
            exp_annotations:
              summary: "a: 84% of its session limit is in use"
              runbook: deploy/RUNBOOK.md#a-bound-is-near

  - name: three instances alert above two thirds of their sessions, and a single instance never does
    interval: 1m
    input_series:
      - {series: 'emnetchain_sessions_admitted{job="emnetchain",instance="a"}', values: '700x14 580x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="a"}', values: '875x25'}
      - {series: 'emnetchain_sessions_admitted{job="emnetchain",instance="b"}', values: '700x14 580x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="b"}', values: '875x25'}
      - {series: 'emnetchain_sessions_admitted{job="emnetchain",instance="c"}', values: '700x14 580x10'}
      - {series: 'emnetchain_sessions_max{job="emnetchain",instance="c"}', values: '875x25'}
      - {series: 'emnetchain_sessions_admitted{job="single",instance="d"}', values: '700x14 580x10'}
      - {series: 'emnetchain_sessions_max{job="single",instance="d"}', values: '875x25'}
    alert_rule_test:
      - eval_time: 12m
        alertname: EMNetChainNoRoomForFailover
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: if the largest instance failed, the remaining instances would be 120% full"
              runbook: deploy/RUNBOOK.md#no-room-for-a-failover
      - eval_time: 17m
        alertname: EMNetChainNoRoomForFailover

  - name: a relay alerts before either bound and clears, unless it is off
    interval: 1m
    input_series:
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="a",transport="udp"}', values: '60x19 10x10'}
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="a",transport="tls"}', values: '25x19 0x10'}
      - {series: 'emnetchain_relay_allocations_max{job="emnetchain",instance="a"}', values: '100x30'}
      - {series: 'emnetchain_relay_bytes_total{job="emnetchain",instance="a"}', values: '0+6000x30'}
      - {series: 'emnetchain_relay_quota_bytes_per_second{job="emnetchain",instance="a",scope="instance"}', values: '1000x30'}
      - {series: 'emnetchain_relay_quota_bytes_per_second{job="emnetchain",instance="a",scope="link"}', values: '100x30'}
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="b",transport="udp"}', values: '2x30'}
      - {series: 'emnetchain_relay_allocations_max{job="emnetchain",instance="b"}', values: '100x30'}
      - {series: 'emnetchain_relay_bytes_total{job="emnetchain",instance="b"}', values: '0+54000x19 1026000x10'}
      - {series: 'emnetchain_relay_quota_bytes_per_second{job="emnetchain",instance="b",scope="instance"}', values: '1000x30'}
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="off",transport="udp"}', values: '2x30'}
      - {series: 'emnetchain_relay_allocations_max{job="emnetchain",instance="off"}', values: '0x30'}
      - {series: 'emnetchain_relay_bytes_total{job="emnetchain",instance="off"}', values: '0+60x30'}
      - {series: 'emnetchain_relay_quota_bytes_per_second{job="emnetchain",instance="off",scope="instance"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 9m
        alertname: EMNetChainRelayNearBound
      - eval_time: 18m
        alertname: EMNetChainRelayNearBound
        exp_alerts:
          - exp_labels: {job: emnetchain, instance: a, bound: allocations, severity: warning}
            exp_annotations:
              summary: "a: the relay uses 85% of its allocations"
              runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound
          - exp_labels: {job: emnetchain, instance: b, bound: bandwidth, severity: warning}
            exp_annotations:
              summary: "b: the relay uses 90% of its bandwidth"
              runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound
      - eval_time: 24m
        alertname: EMNetChainRelayNearBound

  - name: a link that never works alerts and clears; links that keep starting do not
    interval: 1m
    input_series:
      - {series: 'emnetchain_links_by_path{job="emnetchain",instance="a",path="none"}', values: '1x9 0x5'}
      - {series: 'emnetchain_longest_without_path_seconds{job="emnetchain",instance="a"}', values: '0+60x9 0x5'}
      - {series: 'emnetchain_links_by_path{job="busy",instance="a",path="none"}', values: '40x15'}
      - {series: 'emnetchain_longest_without_path_seconds{job="busy",instance="a"}', values: '0 10 0 20 10 0 70 0 10 0 0 10 0 0 0'}
    alert_rule_test:
      - eval_time: 2m
        alertname: EMNetChainLinksWithoutPath
      - eval_time: 7m
        alertname: EMNetChainLinksWithoutPath
        exp_alerts:
          - exp_labels: {job: emnetchain, severity: warning}
            exp_annotations:
              summary: "emnetchain: a node has had no network path to its neighbour for 7m 0s"
              runbook: deploy/RUNBOOK.md#links-without-a-path
      - eval_time: 11m
        alertname: EMNetChainLinksWithoutPath

  - name: without chain names, one lasting gap alerts; many short ones do not
    interval: 1m
    input_series:
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="a",chain="_other"}', values: '1x10'}
      - {series: 'emnetchain_longest_broken_seconds{job="emnetchain",instance="a"}', values: '0+60x10'}
      - {series: 'emnetchain_chain_broken_links{job="busy",instance="a",chain="_other"}', values: '7x10'}
      - {series: 'emnetchain_longest_broken_seconds{job="busy",instance="a"}', values: '10x10'}
    alert_rule_test:
      - eval_time: 5m
        alertname: EMNetChainChainBroken
        exp_alerts:
          - exp_labels: {job: emnetchain, chain: _other, severity: warning}
            exp_annotations:
              summary: "emnetchain: one or more rooms have 1 broken links"
              runbook: deploy/RUNBOOK.md#a-chain-is-broken

  - name: a stale replica raises no alert about chains
    interval: 1m
    input_series:
      - {series: 'emnetchain_ready{job="emnetchain",instance="a"}', values: '1x30'}
      - {series: 'emnetchain_ready{job="emnetchain",instance="b"}', values: '0x30'}
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="a",chain="blue"}', values: '0x30'}
      - {series: 'emnetchain_chain_broken_links{job="emnetchain",instance="b",chain="blue"}', values: '1x30'}
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="a"}', values: '0x30'}
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="b"}', values: '1x30'}
      - {series: 'emnetchain_longest_without_path_seconds{job="emnetchain",instance="b"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 25m
        alertname: EMNetChainChainBroken
      - eval_time: 25m
        alertname: EMNetChainRepairStuck
      - eval_time: 25m
        alertname: EMNetChainLinksWithoutPath

  - name: a repair that was first seen five minutes ago is not stuck
    interval: 1m
    input_series:
      - {series: 'emnetchain_repairs_pending{job="emnetchain",instance="a"}', values: '_x20 1x10'}
    alert_rule_test:
      - eval_time: 25m
        alertname: EMNetChainRepairStuck

  - name: a follower that keeps restarting does not change the leader
    interval: 1m
    input_series:
      - {series: 'emnetchain_raft_leader_changes_total{job="emnetchain",instance="a"}', values: '0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1'}
      - {series: 'emnetchain_start_time_seconds{job="emnetchain",instance="a"}', values: '0x1 120x1 240x1 360x1 480x1 600x1 720x1 840x1 960x1 1080x1'}
    alert_rule_test:
      - eval_time: 18m
        alertname: EMNetChainLeaderFlapping

  - name: an unmeasured disk is not full, and a lost quorum is no warning of the next failure
    interval: 1m
    input_series:
      - {series: 'emnetchain_disk_free_bytes{job="emnetchain",instance="a"}', values: '0x10'}
      - {series: 'emnetchain_disk_size_bytes{job="emnetchain",instance="a"}', values: '0x10'}
      - {series: 'emnetchain_raft_failure_tolerance{job="emnetchain",instance="a"}', values: '-1x10'}
      - {series: 'emnetchain_raft_members{job="emnetchain",instance="a",kind="voter"}', values: '3x10'}
    alert_rule_test:
      - eval_time: 9m
        alertname: EMNetChainDiskAlmostFull
      - eval_time: 9m
        alertname: EMNetChainFailureToleranceZero

  - name: one instance has missed the rotation of a key
    interval: 1m
    input_series:
      - {series: 'emnetchain_access_checksum{job="emnetchain",instance="a"}', values: '7x4 900x20'}
      - {series: 'emnetchain_access_checksum{job="emnetchain",instance="b"}', values: '7x6 900x18'}
      - {series: 'emnetchain_access_checksum{job="emnetchain",instance="c"}', values: '7x25'}
      - {series: 'emnetchain_reload_failed{job="emnetchain",instance="c"}', values: '0x7 1x17'}
    alert_rule_test:
      - eval_time: 10m
        alertname: EMNetChainAccessKeysDiffer
      - eval_time: 20m
        alertname: EMNetChainAccessKeysDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: emnetchain, instance: c}
            exp_annotations:
              summary: "c: its keys or settings for access tokens differ from those of the other instances"
              runbook: deploy/RUNBOOK.md#settings-differ
      - eval_time: 20m
        alertname: EMNetChainReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: emnetchain, instance: c}
            exp_annotations:
              summary: "c: its last configuration reload failed, so it still uses the previous settings"
              runbook: deploy/RUNBOOK.md#settings-differ

  - name: three restarts are a crash loop, but an upgrade and its rollback are not
    interval: 1m
    input_series:
      - {series: 'emnetchain_start_time_seconds{job="emnetchain",instance="a"}', values: '0 60 stale 180 stale 300x20'}
      - {series: 'emnetchain_start_time_seconds{job="emnetchain",instance="b"}', values: '0 60 120x23'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainCrashLoop
        exp_alerts:
          - exp_labels: {severity: warning, job: emnetchain, instance: a}
            exp_annotations:
              summary: "a has restarted 3 times in 15 minutes"
              runbook: deploy/RUNBOOK.md#members-down
      - eval_time: 20m
        alertname: EMNetChainCrashLoop

  - name: a full relay alerts and clears, but a single burst or a link at its own quota does not
    interval: 15s
    input_series:
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="a",transport="udp"}', values: '100x4 98x12 90x12'}
      - {series: 'emnetchain_relay_allocations_max{job="emnetchain",instance="a"}', values: '100x30'}
      - {series: 'emnetchain_relay_dropped_total{job="emnetchain",instance="b",reason="instance_quota"}', values: '0+10x16 160x12'}
      - {series: 'emnetchain_relay_dropped_total{job="emnetchain",instance="c",reason="instance_quota"}', values: '0x7 5 10x20'}
      - {series: 'emnetchain_relay_dropped_total{job="emnetchain",instance="c",reason="link_quota"}', values: '0+10x30'}
      - {series: 'emnetchain_relay_allocations{job="emnetchain",instance="off",transport="udp"}', values: '2x30'}
      - {series: 'emnetchain_relay_allocations_max{job="emnetchain",instance="off"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 3m
        alertname: EMNetChainRelayFull
        exp_alerts:
          - exp_labels: {severity: warning, job: emnetchain, instance: a, bound: allocations}
            exp_annotations:
              summary: "a: the relay has run out of allocations"
              runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound
          - exp_labels: {severity: warning, job: emnetchain, instance: b, bound: bandwidth}
            exp_annotations:
              summary: "b: the relay has run out of bandwidth"
              runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound
      - eval_time: 6m
        alertname: EMNetChainRelayFull

  # With 60 s, the samples would fall on both ends of a minute, which real scrapes never do.
  - name: with a scrape every minute, a relay without bandwidth alerts, but a single burst does not
    interval: 59s
    input_series:
      - {series: 'emnetchain_relay_dropped_total{job="emnetchain",instance="b",reason="instance_quota"}', values: '0+10x8 80x8'}
      - {series: 'emnetchain_relay_dropped_total{job="emnetchain",instance="c",reason="instance_quota"}', values: '0x3 5x12'}
    alert_rule_test:
      - eval_time: 6m
        alertname: EMNetChainRelayFull
        exp_alerts:
          - exp_labels: {severity: warning, job: emnetchain, instance: b, bound: bandwidth}
            exp_annotations:
              summary: "b: the relay has run out of bandwidth"
              runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound
      - eval_time: 10m
        alertname: EMNetChainRelayFull
