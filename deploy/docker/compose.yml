# Three instances on one machine, with Prometheus and Grafana, to try the service.
#
#     docker compose -f deploy/docker/compose.yml up --build
#
# All containers use the host's network and listen on loopback only. Published ports would hide the
# clients' source addresses, and the instances would not recognise the operator's requests as local.
# See compose.md for addresses and commands.
#
# With these settings, a web page on localhost can join ws://127.0.0.1:8081/ROOM, and learns the
# URLs of all three instances. For another origin, set EMNETCHAIN_WEB_ORIGINS in x-environment.
# Behind a proxy, also set EMNETCHAIN_WEB_PROXIES, and EMNETCHAIN_WEB_URLS with a URL for each
# instance (../web.md).

x-instance: &instance
  image: emnetchain
  pull_policy: never
  # Do not use `unless-stopped`: a container that was ever reloaded with SIGHUP would then stay down
  # after a reboot.
  restart: always
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 20s
  mem_limit: 5g
  tmpfs: ["/tmp:mode=1777"]
  network_mode: host
  extra_hosts: ["emnetchain-1:127.0.0.1", "emnetchain-2:127.0.0.2", "emnetchain-3:127.0.0.3"]

x-environment: &environment
  EMNETCHAIN_INITIAL_CLUSTER: 1=emnetchain-1:7000,2=emnetchain-2:7000,3=emnetchain-3:7000
  # With these bounds, an instance stays within mem_limit even in the worst case. If you raise a
  # bound, raise mem_limit too (../sizing.md#memory).
  EMNETCHAIN_CLIENTS_MAX: "150000"
  EMNETCHAIN_CONNECTIONS_MAX: "20000"
  EMNETCHAIN_REPAIRS_MAX: "20000"
  EMNETCHAIN_PEERS_MAX: "20000"
  EMNETCHAIN_RELAY_ALLOCATIONS_MAX: "1000"

services:
  emnetchain-1:
    <<: *instance
    # Only one service builds the shared image, because parallel builds of one tag can fail.
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    environment:
      <<: *environment
      EMNETCHAIN_NODE_ID: "1"
      EMNETCHAIN_CHAIN_ADDR: 127.0.0.1:8081
      EMNETCHAIN_DIS_ADDR: 127.0.0.1:8080
      EMNETCHAIN_UDP_ADDR: 127.0.0.1:3478
      EMNETCHAIN_HTTP_ADDR: 127.0.0.1:9181
      EMNETCHAIN_RAFT_ADDR: 127.0.0.1:7000
    volumes: ["data-1:/data"]

  emnetchain-2:
    <<: *instance
    environment:
      <<: *environment
      EMNETCHAIN_NODE_ID: "2"
      EMNETCHAIN_CHAIN_ADDR: 127.0.0.1:8083
      EMNETCHAIN_DIS_ADDR: 127.0.0.1:8082
      EMNETCHAIN_UDP_ADDR: 127.0.0.1:3479
      EMNETCHAIN_HTTP_ADDR: 127.0.0.1:9182
      EMNETCHAIN_RAFT_ADDR: 127.0.0.2:7000
    volumes: ["data-2:/data"]

  emnetchain-3:
    <<: *instance
    environment:
      <<: *environment
      EMNETCHAIN_NODE_ID: "3"
      EMNETCHAIN_CHAIN_ADDR: 127.0.0.1:8085
      EMNETCHAIN_DIS_ADDR: 127.0.0.1:8084
      EMNETCHAIN_UDP_ADDR: 127.0.0.1:3480
      EMNETCHAIN_HTTP_ADDR: 127.0.0.1:9183
      EMNETCHAIN_RAFT_ADDR: 127.0.0.3:7000
    volumes: ["data-3:/data"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: always
    network_mode: host
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    volumes:
      - ../prometheus/local.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules.yml:/etc/prometheus/rules.yml:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:13.2.3
    restart: always
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/emnetchain/overview.json
      GF_SERVER_HTTP_ADDR: 127.0.0.1
    network_mode: host
    extra_hosts: ["prometheus:127.0.0.1"]
    volumes:
      - ../grafana/datasource.yml:/etc/grafana/provisioning/datasources/emnetchain.yml:ro
      - ../grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/emnetchain.yml:ro
      - ../grafana/dashboards:/var/lib/grafana/emnetchain:ro
      # The overview's alerts link to this file.
      - ../RUNBOOK.md:/usr/share/grafana/public/emnetchain-runbook.txt:ro
      - grafana:/var/lib/grafana

volumes:
  data-1: {}
  data-2: {}
  data-3: {}
  prometheus: {}
  grafana: {}
