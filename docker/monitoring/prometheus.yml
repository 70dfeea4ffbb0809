# Prometheus configuration for a cluster, used by the compose files and `make monitoring`. They put three files next
# to it: the rules, `targets.yml` with the nodes, and `secret/token` with a token for the role `reader` (empty if the
# nodes require no token). docs/operate/monitoring.md explains what to copy into an existing Prometheus.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # The rules and dashboards select the nodes by this job name.
  - job_name: mufakat
    # Uncomment these two lines if the nodes use TLS for clients:
    # scheme: https
    # tls_config: {ca_file: /certs/ca.pem}
    authorization:
      credentials_file: secret/token
    file_sd_configs:
      - files: [targets.yml]
