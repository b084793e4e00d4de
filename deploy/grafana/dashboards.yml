# Install this file as /etc/grafana/provisioning/dashboards/emnetchain.yml, and put the dashboards
# in the directory that `path` names. Grafana loads every file there, so keep other dashboards out of it.
apiVersion: 1
providers:
  - name: emnetchain
    folder: EMNetChain
    type: file
    allowUiUpdates: false
    options:
      path: /var/lib/grafana/emnetchain
