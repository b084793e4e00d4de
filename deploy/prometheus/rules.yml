# Alerts. Each names what a person should look at, and where the runbook says what to do.
#
# critical: clients are not answered, or will not be soon. warning: an operator should look today.
# A cluster is one scrape job: all expressions are per job. The job may have any name and may
# scrape other programs too, as `kubernetes-pods` does.
# The replica of an instance that is not ready may be stale, so alerts on the registry leave it out.
# `runbook` is a path in the repository; "Alerts" in that file shows how to turn it into a link.

groups:
  - name: emnetchain-cluster
    rules:
      # Remembers the jobs that are clusters: targets that leave service discovery have no `up`.
      - record: job:emnetchain_ready:count
        expr: count by (job) (emnetchain_ready)

      # Ready instances; 0, not absent, for a cluster that no longer reports.
      - record: job:emnetchain_ready:sum
        expr: |
          sum by (job) (emnetchain_ready)
          or 0 * group by (job) (up{job=~"emnetchain.*"})
          or 0 * last_over_time(job:emnetchain_ready:count[7d])

      - alert: EMNetChainDown
        # `absent` covers a cluster that was never scraped, or not within those seven days.
        expr: job:emnetchain_ready:sum == 0 or absent(job:emnetchain_ready:sum)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ or $labels.job "EMNetChain" }}: no instance is up and ready'
          runbook: deploy/RUNBOOK.md#total-outage

      - alert: EMNetChainNoLeader
        expr: max by (job) (emnetchain_raft_has_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no instance hears a leader; clients wait"
          runbook: deploy/RUNBOOK.md#no-leader

      - alert: EMNetChainInstanceDown
        # In a shared job, our targets are known by the pod's label or by what they exported.
        expr: |
          up == 0 and (
            up{job=~"emnetchain.*"}
            or up{app_kubernetes_io_name="emnetchain"}
            or last_over_time(emnetchain_ready[1d])
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          runbook: deploy/RUNBOOK.md#members-down

      - alert: EMNetChainMembersDown
        expr: |
          count by (job) (
            emnetchain_raft_peer_silence_seconds > 5
            and on (job, instance) emnetchain_raft_is_leader == 1
          ) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader does not hear {{ $value }} of the members"
          runbook: deploy/RUNBOOK.md#members-down

      - alert: EMNetChainFailureToleranceZero
        # Below 0 the quorum is lost already, which other alerts report.
        expr: |
          max by (job) (emnetchain_raft_failure_tolerance) == 0
          and on (job) max by (job) (emnetchain_raft_members{kind="voter"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: one more failure stops the service"
          runbook: deploy/RUNBOOK.md#no-failure-may-follow

      - alert: EMNetChainNotReady
        expr: emnetchain_ready == 0 and emnetchain_draining == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs and cannot answer clients; /readyz says why"
          runbook: deploy/RUNBOOK.md#not-ready

      - alert: EMNetChainReplicasDiffer
        expr: emnetchain_replicas_differ == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: its registry differs from the others'; it has left service"
          runbook: deploy/RUNBOOK.md#replicas-differ

      - alert: EMNetChainLeaderFlapping
        # An instance that starts counts the first leader that it finds.
        expr: |
          max by (job) (
            increase(emnetchain_raft_leader_changes_total[15m])
            - (changes(emnetchain_start_time_seconds[15m]) or 0 * emnetchain_raft_leader_changes_total)
          ) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader changed {{ $value | humanize }} times in 15 minutes"
          runbook: deploy/RUNBOOK.md#the-leader-keeps-changing

      - alert: EMNetChainProposalsFailing
        expr: rate(emnetchain_raft_proposals_retried_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} proposes the same requests again and again"
          runbook: deploy/RUNBOOK.md#proposals-fail

      - alert: EMNetChainMemberLagging
        expr: emnetchain_raft_peer_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: node {{ $labels.peer }} lags {{ $value }} entries behind"
          runbook: deploy/RUNBOOK.md#a-member-lags

      - alert: EMNetChainVersionsDiffer
        expr: count by (job) (count by (job, version) (emnetchain_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: an upgrade was started and not finished"
          runbook: deploy/RUNBOOK.md#versions-differ

      - alert: EMNetChainAnswersStuck
        # The instance is out of service by then. Requests that are only slow do not add up to this.
        expr: emnetchain_oldest_proposal_seconds > 5
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a request has waited for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#answers-are-stuck

  - name: emnetchain-disk
    rules:
      - alert: EMNetChainDiskHangs
        # The instance ends after 30 s: there is no time for a `for`, and one evaluation may miss it.
        expr: max by (job, instance, what) (max_over_time(emnetchain_disk_pending_seconds[2m])) > 5
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a write ({{ $labels.what }}) has hung for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#the-disk-hangs

      - alert: EMNetChainFsyncSlow
        # An election takes half a dozen syncs, one after the other, and until then no instance leads.
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(emnetchain_raft_log_fsync_seconds_bucket[5m]))
          ) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: syncs of the raft log take {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#the-disk-is-slow

      - alert: EMNetChainStoreGrowth
        # Of the first hours nothing can be concluded.
        expr: |
          predict_linear(emnetchain_disk_free_bytes[6h], 4 * 86400) < 0
          and emnetchain_disk_free_bytes offset 3h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: at this rate the disk is full within four days"
          runbook: deploy/RUNBOOK.md#the-disk-fills

      - alert: EMNetChainDiskAlmostFull
        # Both are 0 if the disk cannot be measured.
        expr: |
          emnetchain_disk_free_bytes / emnetchain_disk_size_bytes < 0.05
          or emnetchain_disk_free_bytes < 512 * 1024 * 1024 and emnetchain_disk_size_bytes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the disk is almost full; a full disk ends the instance"
          runbook: deploy/RUNBOOK.md#the-disk-fills

      - alert: EMNetChainNoBackup
        # `EMNetChain backup` tells the instance that it asked; one that was started again forgets.
        # So nothing is known until the cluster has been watched for two days.
        expr: |
          time() - max by (job) (
            max_over_time(emnetchain_backup_timestamp_seconds[3d])
          ) > 2 * 86400
          and on (job) last_over_time(emnetchain_backup_timestamp_seconds[7d] offset 2d)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: no backup of the registry within two days"
          runbook: deploy/RUNBOOK.md#no-backup

      - alert: EMNetChainCertificateEnds
        # 0: the instance has no TLS.
        expr: |
          floor((emnetchain_raft_certificate_expiry_timestamp_seconds > 0) / 86400 - time() / 86400) < 21
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its certificate or its CA expires in {{ $value }} days"
          runbook: deploy/RUNBOOK.md#a-certificate-ends

      - alert: EMNetChainClientCertificateEnds
        # 0: the instance has no TLS for clients.
        expr: |
          floor((emnetchain_client_certificate_expiry_timestamp_seconds > 0) / 86400 - time() / 86400) < 21
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its certificate for clients expires in {{ $value }} days"
          runbook: deploy/RUNBOOK.md#a-certificate-ends

      - alert: EMNetChainAccessKeysDiffer
        # The median is the checksum of the majority, if there is one.
        expr: |
          emnetchain_access_checksum
            != on (job) group_left () quantile by (job) (0.5, emnetchain_access_checksum)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its keys or settings for access tokens differ from the others'"
          runbook: deploy/RUNBOOK.md#settings-differ

      - alert: EMNetChainReloadFailed
        expr: emnetchain_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its last reload failed, so earlier settings are in force"
          runbook: deploy/RUNBOOK.md#settings-differ

  - name: emnetchain-clients
    rules:
      - alert: EMNetChainRepairStuck
        expr: |
          count_over_time(
            (max by (job) (emnetchain_repairs_pending unless emnetchain_ready == 0) > 0)[15m:1m]
          ) >= 15
          unless on (job) max by (job) (
            sum by (job, instance) (
              increase(emnetchain_repairs_total{outcome=~"linked|paired"}[15m])
            )
          ) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: repairs wait, and none has finished for 15 minutes"
          runbook: deploy/RUNBOOK.md#repairs-wait

      - alert: EMNetChainChainBroken
        # `_other` sums many chains, so in a busy service one of them is always under repair.
        expr: |
          max by (job, chain) (
            emnetchain_chain_broken_links
            unless on (job, instance) emnetchain_ready == 0
            unless (
              emnetchain_chain_broken_links{chain="_other"}
              and on (job, instance) emnetchain_longest_broken_seconds < 60
            )
          ) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: chain {{ $labels.chain }} has {{ $value }} broken links"
          runbook: deploy/RUNBOOK.md#a-chain-is-broken

      - alert: EMNetChainLinksWithoutPath
        # Not `emnetchain_links_by_path{path="none"}`, which includes every link that is starting.
        expr: max by (job) (emnetchain_longest_without_path_seconds unless emnetchain_ready == 0) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a node has had no path to its neighbour for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#links-without-a-path

      - alert: EMNetChainAnswersSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(emnetchain_commit_seconds_bucket[5m]))
          ) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commits take {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#answers-are-slow

      - alert: EMNetChainManyTurnedAway
        expr: sum by (job, reason) (rate(emnetchain_rejected_total[5m])) > 50
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanize }} a second turned away: {{ $labels.reason }}"
          runbook: deploy/RUNBOOK.md#many-are-turned-away

      - alert: EMNetChainAddressesRefused
        # Relative to the clients that are welcomed, so that it also works for a small service.
        expr: |
          sum by (job) (increase(emnetchain_v2_errors_total{code="BAD_ADDRESS"}[15m]))
          > 5 + sum by (job) (
            increase(emnetchain_v2_joins_total[15m]) + increase(emnetchain_v2_resumes_total[15m])
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: most joins fail with BAD_ADDRESS; is STUN reachable?"
          runbook: deploy/RUNBOOK.md#addresses-are-refused

      - alert: EMNetChainRegistryNearBound
        # Every instance holds the same registry, so one alert per cluster and setting is enough.
        expr: |
          max by (job, setting) (
            label_replace(emnetchain_clients / emnetchain_clients_max, "setting", "clients_max", "", "")
            or label_replace(emnetchain_repairs_pending / emnetchain_repairs_max, "setting", "repairs_max", "", "")
            or label_replace(emnetchain_peers / emnetchain_peers_max, "setting", "peers_max", "", "")
            or label_replace(emnetchain_room_bytes / (256 * 1024 * 1024), "setting", "the rooms' limit", "", "")
          ) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of {{ $labels.setting }} is in use"
          runbook: deploy/RUNBOOK.md#a-bound-is-near

      - alert: EMNetChainConnectionsNearBound
        # Instances before 0.5.0 do not export how many sessions fit.
        expr: |
          sum by (job, instance) (emnetchain_connections{listener!="http"})
          / max by (job, instance) (emnetchain_sessions_max > 0 or emnetchain_connections_max > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the sessions that fit are in use"
          runbook: deploy/RUNBOOK.md#a-bound-is-near

      - alert: EMNetChainNoRoomForFailover
        # The divisor is the room that is left without the largest instance. It is 0 for a single
        # instance, which has no failover.
        expr: |
          sum by (job) (emnetchain_sessions_admitted)
          / (sum by (job) (emnetchain_sessions_max) - max by (job) (emnetchain_sessions_max) > 0) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: after the loss of an instance, the others would be {{ $value | humanizePercentage }} full"
          runbook: deploy/RUNBOOK.md#no-room-for-a-failover

      - alert: EMNetChainRelayNearBound
        # Both bounds are 0 at an instance without the built-in relay.
        expr: |
          label_replace(
            sum by (job, instance) (emnetchain_relay_allocations)
            / max by (job, instance) (emnetchain_relay_allocations_max > 0),
            "bound", "allocations", "", ""
          ) > 0.8
          or label_replace(
            sum by (job, instance) (rate(emnetchain_relay_bytes_total[5m]))
            / max by (job, instance) (emnetchain_relay_quota_bytes_per_second{scope="instance"} > 0),
            "bound", "bandwidth", "", ""
          ) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the relay uses {{ $value | humanizePercentage }} of its {{ $labels.bound }}"
          runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound

      - alert: EMNetChainFilesRunOut
        expr: process_open_fds / process_max_fds > 0.85 and emnetchain_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: few file descriptors are left for new clients"
          runbook: deploy/RUNBOOK.md#files-run-out
