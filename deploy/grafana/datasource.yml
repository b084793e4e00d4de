# Install this file as /etc/grafana/provisioning/datasources/emnetchain.yml.
apiVersion: 1
datasources:
  - name: Prometheus
    uid: emnetchain-prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    jsonData:
      timeInterval: 10s
