# Scrapes the three instances of ../local-cluster.md or ../docker/compose.yml every second.

global:
  scrape_interval: 1s
  evaluation_interval: 1s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: emnetchain
    static_configs:
      - targets:
          - 127.0.0.1:9181
          - 127.0.0.1:9182
          - 127.0.0.1:9183
