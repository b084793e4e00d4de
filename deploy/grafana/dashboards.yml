# Install this file as /etc/grafana/provisioning/dashboards/emnetchain.yml, and put the dashboards
# in the directory that `path` names.
apiVersion: 1
providers:
  - name: emnetchain
    folder: EMNetChain
    type: file
    allowUiUpdates: false
    options:
      path: /var/lib/grafana/dashboards
