# Prometheus alert rules. Each alert has a summary of the problem and a reference to the runbook.
#
# critical: clients are not being served, or soon will not be.
# warning: an operator should investigate today.
#
# Scrape each cluster as one job: all expressions are per job. The job may have any name
# and may scrape other programs too, as `kubernetes-pods` does.
# Alerts on the registry ignore instances that are not ready, because their copy may be stale.
# `runbook` is a path in the repository; ../monitoring.md shows how to turn it into a link.

groups:
  - name: emnetchain-cluster
    rules:
      # Records which jobs are EMNetChain clusters. `up` is not enough for that, because it
      # disappears when a target leaves service discovery.
      - record: job:emnetchain_ready:count
        expr: count by (job) (emnetchain_ready)

      # The number of ready instances. A cluster that has stopped reporting gets 0 instead of no
      # series, for seven days.
      - record: job:emnetchain_ready:sum
        expr: |
          sum by (job) (emnetchain_ready)
          or 0 * group by (job) (up{job=~"emnetchain.*"})
          or 0 * last_over_time(job:emnetchain_ready:count[7d])

      - alert: EMNetChainDown
        # `absent` covers a cluster that was never scraped, or not within the last seven days.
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
          summary: "{{ $labels.job }}: the cluster has no leader, so client requests are waiting"
          runbook: deploy/RUNBOOK.md#no-leader

      - alert: EMNetChainInstanceDown
        # In a job that also scrapes other programs, an EMNetChain target is recognised by its pod
        # label, or by the metrics that it exported within the last day.
        expr: |
          up == 0 and (
            up{job=~"emnetchain.*"}
            or up{app_kubernetes_io_name="emnetchain"}
            or last_over_time(emnetchain_ready[1d])
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, or Prometheus cannot scrape it"
          runbook: deploy/RUNBOOK.md#members-down

      - alert: EMNetChainCrashLoop
        # An instance that restarts quickly is never down for long enough to fire the alert above.
        expr: changes(emnetchain_start_time_seconds[15m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes"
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
          summary: "{{ $labels.job }}: the leader has lost contact with {{ $value }} of the instances"
          runbook: deploy/RUNBOOK.md#members-down

      - alert: EMNetChainFailureToleranceZero
        # A negative tolerance means that the quorum is already lost, which other alerts report.
        expr: |
          max by (job) (emnetchain_raft_failure_tolerance) == 0
          and on (job) max by (job) (emnetchain_raft_members{kind="voter"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: if one more instance fails, the cluster loses its quorum and stops serving"
          runbook: deploy/RUNBOOK.md#no-failure-may-follow

      - alert: EMNetChainNotReady
        expr: emnetchain_ready == 0 and emnetchain_draining == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but cannot serve clients; see /readyz for the reason"
          runbook: deploy/RUNBOOK.md#not-ready

      - alert: EMNetChainReplicasDiffer
        expr: emnetchain_replicas_differ == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: its copy of the registry has diverged from the other instances, so it has stopped serving"
          runbook: deploy/RUNBOOK.md#replicas-differ

      - alert: EMNetChainLeaderFlapping
        # Restarts are subtracted, because an instance counts the first leader that it finds after
        # a start as a change.
        expr: |
          max by (job) (
            increase(emnetchain_raft_leader_changes_total[15m])
            - (changes(emnetchain_start_time_seconds[15m]) or 0 * emnetchain_raft_leader_changes_total)
          ) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader changed {{ $value | humanize }} times in 15 minutes"
          runbook: deploy/RUNBOOK.md#the-leader-keeps-changing

      - alert: EMNetChainPeerUnreachable
        # An instance exports this metric only for a peer that is running, so a stopped peer does not
        # fire this alert.
        expr: emnetchain_raft_peer_fault{fault="unreachable"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect to instance {{ $labels.peer }}, although both are running"
          runbook: deploy/RUNBOOK.md#partial-failures

      - alert: EMNetChainPeerNameFails
        expr: emnetchain_raft_peer_fault{fault="dns"} == 1
        # Wait, because DNS caches keep a restarted pod's old address for half a minute.
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches instance {{ $labels.peer }}, but not by its DNS name"
          runbook: deploy/RUNBOOK.md#partial-failures

      - alert: EMNetChainLargePacketsLost
        expr: emnetchain_raft_peer_fault{fault="large_packets"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "large packets from {{ $labels.instance }} to instance {{ $labels.peer }} are lost; check the MTU"
          runbook: deploy/RUNBOOK.md#partial-failures

      - alert: EMNetChainLeaderStalled
        # An instance with a broken network path to a peer is excluded, because an alert above names
        # that cause. DNS faults do not count, because they cause no stall.
        expr: |
          increase(emnetchain_raft_handovers_total{reason="stalled"}[15m]) > 0
          unless on (job, instance) last_over_time(emnetchain_raft_peer_fault{fault!="dns"}[15m])
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gave up the leadership, because its commits or its disk had stalled"
          runbook: deploy/RUNBOOK.md#partial-failures

      - alert: EMNetChainProposalsFailing
        expr: rate(emnetchain_raft_proposals_retried_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps retrying Raft proposals"
          runbook: deploy/RUNBOOK.md#proposals-fail

      - alert: EMNetChainMemberLagging
        expr: emnetchain_raft_peer_lag_entries > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: instance {{ $labels.peer }} is {{ $value }} log entries behind the leader"
          runbook: deploy/RUNBOOK.md#a-member-lags

      - alert: EMNetChainVersionsDiffer
        expr: count by (job) (count by (job, version) (emnetchain_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the instances have run different versions for an hour; an upgrade may be unfinished"
          runbook: deploy/RUNBOOK.md#versions-differ

      - alert: EMNetChainAnswersStuck
        # At this threshold the instance already reports that it is not ready. The metric is the age
        # of a single request, so many requests that are merely slow do not trigger this alert.
        expr: emnetchain_oldest_proposal_seconds > 5
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a request has been waiting to be committed for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#answers-are-stuck

  - name: emnetchain-disk
    rules:
      - alert: EMNetChainDiskHangs
        # The instance exits when a write has hung for 30 s, which leaves no time for a `for` clause.
        # A single evaluation could miss the hang, so this looks back two minutes.
        expr: max by (job, instance, what) (max_over_time(emnetchain_disk_pending_seconds[2m])) > 5
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a disk write ({{ $labels.what }}) has hung for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#the-disk-hangs

      - alert: EMNetChainFsyncSlow
        # An election needs about six fsyncs in sequence, so a slow disk prolongs every failover.
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(emnetchain_raft_log_fsync_seconds_bucket[5m]))
          ) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the p99 fsync latency of the Raft log is {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#the-disk-is-slow

      - alert: EMNetChainStoreGrowth
        # The `offset` requires three hours of data, because a shorter trend is unreliable.
        expr: |
          predict_linear(emnetchain_disk_free_bytes[6h], 4 * 86400) < 0
          and emnetchain_disk_free_bytes offset 3h
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: at the current rate, the disk will be full within four days"
          runbook: deploy/RUNBOOK.md#the-disk-fills

      - alert: EMNetChainDiskAlmostFull
        # Both metrics are 0 if the disk cannot be measured.
        expr: |
          emnetchain_disk_free_bytes / emnetchain_disk_size_bytes < 0.05
          or emnetchain_disk_free_bytes < 512 * 1024 * 1024 and emnetchain_disk_size_bytes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the disk is almost full; the instance exits if it fills up"
          runbook: deploy/RUNBOOK.md#the-disk-fills

      - alert: EMNetChainNoBackup
        # Only the instance that served a backup records its time, and a restart resets that to 0.
        # So this relies on Prometheus's history, and waits until that covers two days.
        expr: |
          time() - max by (job) (
            max_over_time(emnetchain_backup_timestamp_seconds[3d])
          ) > 2 * 86400
          and on (job) last_over_time(emnetchain_backup_timestamp_seconds[7d] offset 2d)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the registry has not been backed up for two days"
          runbook: deploy/RUNBOOK.md#no-backup

      - alert: EMNetChainCertificateEnds
        # The instance says when to warn, because that depends on the certificate's lifetime. Releases
        # before 0.7.0 do not, and get 21 days. The expiry is 0 if there is no TLS between instances.
        expr: |
          floor((emnetchain_raft_certificate_expiry_timestamp_seconds > 0) / 86400 - time() / 86400)
            and (
              emnetchain_raft_certificate_warning_timestamp_seconds
              or emnetchain_raft_certificate_expiry_timestamp_seconds - 21 * 86400
            ) < time()
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its Raft certificate or the cluster's CA expires in {{ $value }} days"
          runbook: deploy/RUNBOOK.md#a-certificate-ends

      - alert: EMNetChainClientCertificateEnds
        # As above. The expiry is 0 if the instance has no TLS for clients.
        expr: |
          floor((emnetchain_client_certificate_expiry_timestamp_seconds > 0) / 86400 - time() / 86400)
            and (
              emnetchain_client_certificate_warning_timestamp_seconds
              or emnetchain_client_certificate_expiry_timestamp_seconds - 21 * 86400
            ) < time()
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its TLS certificate for clients expires in {{ $value }} days"
          runbook: deploy/RUNBOOK.md#a-certificate-ends

      - alert: EMNetChainAccessKeysDiffer
        # Compare each instance with the median. If most instances have the same checksum, the median
        # is that checksum.
        expr: |
          emnetchain_access_checksum
            != on (job) group_left () quantile by (job) (0.5, emnetchain_access_checksum)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its keys or settings for access tokens differ from those of the other instances"
          runbook: deploy/RUNBOOK.md#settings-differ

      - alert: EMNetChainReloadFailed
        expr: emnetchain_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its last configuration reload failed, so it still uses the previous settings"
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
          summary: "{{ $labels.job }}: legacy repairs are pending, and no repair has completed for 15 minutes"
          runbook: deploy/RUNBOOK.md#repairs-wait

      - alert: EMNetChainChainBroken
        # A link counts as broken only between present clients, so the end of a game is no fault.
        # `_other` sums many rooms, and in a busy service some chain is always under repair. So
        # `_other` counts only if a single chain has been broken for at least 60 s.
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
          summary: >-
            {{ $labels.job }}: {{ if eq $labels.chain "_other" }}one or more rooms have{{ else }}room
            {{ $labels.chain }} has{{ end }} {{ $value }} broken links
          runbook: deploy/RUNBOOK.md#a-chain-is-broken

      - alert: EMNetChainLinksWithoutPath
        # `emnetchain_links_by_path{path="none"}` would not do: it includes links that are starting.
        expr: max by (job) (emnetchain_longest_without_path_seconds unless emnetchain_ready == 0) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a node has had no network path to its neighbour for {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#links-without-a-path

      - alert: EMNetChainAnswersSlow
        expr: |
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(emnetchain_commit_seconds_bucket[5m]))
          ) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the p99 commit latency is {{ $value | humanizeDuration }}"
          runbook: deploy/RUNBOOK.md#answers-are-slow

      - alert: EMNetChainManyTurnedAway
        expr: sum by (job, reason) (rate(emnetchain_rejected_total[5m])) > 50
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanize }} requests or connections a second are being rejected, with the reason {{ $labels.reason }}"
          runbook: deploy/RUNBOOK.md#many-are-turned-away

      - alert: EMNetChainAddressesRefused
        # The threshold is relative to successful joins and resumes, so it suits a small service too.
        expr: |
          sum by (job) (increase(emnetchain_v2_errors_total{code="BAD_ADDRESS"}[15m]))
          > 5 + sum by (job) (
            increase(emnetchain_v2_joins_total[15m]) + increase(emnetchain_v2_resumes_total[15m])
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: most joins fail with BAD_ADDRESS"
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

      - alert: EMNetChainStatesEvicted
        expr: max by (job) (increase(emnetchain_made_room_total{what="state"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the states of empty rooms are deleted before their 30 days are over"
          runbook: deploy/RUNBOOK.md#states-are-evicted

      - alert: EMNetChainConnectionsNearBound
        expr: |
          sum by (job, instance) (emnetchain_connections{listener!="http"})
          / max by (job, instance) (emnetchain_sessions_max > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of its session limit is in use"
          runbook: deploy/RUNBOOK.md#a-bound-is-near

      - alert: EMNetChainNoRoomForFailover
        # The divisor is the session capacity without the largest instance. It is 0 for a single
        # instance, which has no failover.
        expr: |
          sum by (job) (emnetchain_sessions_admitted)
          / (sum by (job) (emnetchain_sessions_max) - max by (job) (emnetchain_sessions_max) > 0) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: if the largest instance failed, the remaining instances would be {{ $value | humanizePercentage }} full"
          runbook: deploy/RUNBOOK.md#no-room-for-a-failover

      - alert: EMNetChainRelayNearBound
        # Both limits are 0 at an instance without the built-in relay.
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

      - alert: EMNetChainRelayFull
        # Links come and go, so a full relay is often just below its limit at a scrape.
        # `irate` serves a scrape interval above 30 s, at which a minute may hold only one sample.
        expr: |
          label_replace(
            sum by (job, instance) (emnetchain_relay_allocations)
            / max by (job, instance) (emnetchain_relay_allocations_max > 0),
            "bound", "allocations", "", ""
          ) >= 0.95
          or label_replace(
            sum by (job, instance) (
              rate(emnetchain_relay_dropped_total{reason="instance_quota"}[1m])
              or irate(emnetchain_relay_dropped_total{reason="instance_quota"}[5m])
                and emnetchain_relay_dropped_total
            ),
            "bound", "bandwidth", "", ""
          ) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the relay has run out of {{ $labels.bound }}"
          runbook: deploy/RUNBOOK.md#the-relay-is-near-a-bound

      - alert: EMNetChainFilesRunOut
        expr: process_open_fds / process_max_fds > 0.85 and emnetchain_ready
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: few file descriptors are left for new clients"
          runbook: deploy/RUNBOOK.md#files-run-out
