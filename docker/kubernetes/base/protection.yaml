# A drain must wait until the previously evicted pod is ready again.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mufakat
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: mufakat
---
# HTTP clients use port 8000 and Redis clients use port 6380. Port 18000 is only for nodes of the same groups.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mufakat
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: mufakat
  policyTypes: ["Ingress"]
  ingress:
    - ports:
        - port: 8000
        - port: 6380
    - ports:
        - port: 18000
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: mufakat
