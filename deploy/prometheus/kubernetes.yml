# The scrape job for the pods of deploy/kubernetes. See ../monitoring.md.

global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: emnetchain
    # Pod labels are not copied: some change with each rollout, which would start new series.
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: emnetchain;http
        action: keep
      # Name each instance after its pod, because a replaced pod keeps its name but not its address.
      - source_labels: [__meta_kubernetes_pod_name]
        target_label: instance
      # Make each namespace a job, because two clusters in one job would hide each other's outages.
      - source_labels: [__meta_kubernetes_namespace]
        target_label: job
        replacement: emnetchain-$1
    kubernetes_sd_configs:
      - role: pod
