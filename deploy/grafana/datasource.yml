# Install this file as /etc/grafana/provisioning/datasources/emnetchain.yml.
# It has a name of its own and is not the default, so it fits beside existing data sources.
apiVersion: 1
datasources:
  - name: EMNetChain
    uid: emnetchain
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    jsonData:
      # This must be at least Prometheus's scrape interval, or the graphs of rates are empty.
      timeInterval: 10s
