# The dashboards as a ConfigMap that Grafana on Kubernetes can discover (docker/kubernetes/monitoring).
generatorOptions:
  disableNameSuffixHash: true
  labels:
    grafana_dashboard: "1"
configMapGenerator:
  - name: mufakat-dashboard-overview
    files: [grafana/dashboards/overview.json]
  - name: mufakat-dashboard-raft
    files: [grafana/dashboards/raft.json]
  - name: mufakat-dashboard-locks-and-queues
    files: [grafana/dashboards/locks-and-queues.json]
  - name: mufakat-dashboard-cache
    files: [grafana/dashboards/cache.json]
