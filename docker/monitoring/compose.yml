# Prometheus and Grafana for the nodes. Both compose files in docker/ extend these services with the scrape targets of
# their topology:
#
#     cd docker
#     docker compose --profile monitoring up --build
#
# Neither service requires a password, so both are published only on localhost, regardless of MUFAKAT_PUBLISH. Grafana
# has anonymous read access and no login. Make permanent changes in the files.

x-closed: &closed
  restart: "no"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options:
      max-size: 16m
      max-file: "2"

services:
  prometheus:
    <<: *closed
    image: prom/prometheus:v3.5.0
    environment:
      MUFAKAT_SCRAPE_TOKEN: ${MUFAKAT_SCRAPE_TOKEN:-}
    # Prometheus reads the token from a file, which is kept in memory.
    entrypoint:
      - /bin/sh
      - -c
      - >-
        printf %s "$$MUFAKAT_SCRAPE_TOKEN" > /etc/prometheus/secret/token &&
        exec /bin/prometheus --config.file=/etc/prometheus/prometheus.yml --storage.tsdb.path=/prometheus
        --storage.tsdb.retention.time=15d --storage.tsdb.retention.size=2GB
        --web.external-url=http://127.0.0.1:${MUFAKAT_PORT_PROMETHEUS:-9090}
    ports:
      - "127.0.0.1:${MUFAKAT_PORT_PROMETHEUS:-9090}:9090"
    tmpfs:
      - /etc/prometheus/secret
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

  grafana:
    <<: *closed
    image: grafana/grafana:12.3.1
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/overview.json
      # Grafana must not contact external servers.
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
      GF_LOG_MODE: console
    ports:
      - "127.0.0.1:${MUFAKAT_PORT_GRAFANA:-3000}:3000"
    tmpfs:
      - /tmp
      - /var/lib/grafana
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro

volumes:
  prometheus:
