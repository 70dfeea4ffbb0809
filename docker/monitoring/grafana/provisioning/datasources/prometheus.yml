apiVersion: 1
datasources:
  - name: Prometheus
    uid: prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    editable: false
    jsonData:
      # Must match the scrape interval in prometheus.yml. Grafana derives $__rate_interval from it.
      timeInterval: 15s
      httpMethod: POST
