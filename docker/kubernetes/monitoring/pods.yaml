# Makes Prometheus scrape every pod, in either topology.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: mufakat
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: mufakat
  # The rules and dashboards select the nodes by the `job` label, and distinguish them by the two labels below.
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 15s
      # A token with the role `reader`. Any text works if the nodes do not require tokens.
      authorization:
        credentials:
          name: mufakat-scrape
          key: token
      relabelings:
        # Each cluster needs its own value, or a healthy cluster would hide the alerts of another. The value is the
        # namespace, followed by the pod's label `cluster` if it has one.
        - targetLabel: cluster
          sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_label_cluster]
          separator: /
          regex: (.*[^/])/?
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
