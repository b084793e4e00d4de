# Scrapes three instances. Use one job for each cluster, with a name that begins with emnetchain.

global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: emnetchain
    static_configs:
      - targets:
          - emnetchain-1:9180
          - emnetchain-2:9180
          - emnetchain-3:9180
