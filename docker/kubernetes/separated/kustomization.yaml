# Three nodes per service: kubectl apply -k docker/kubernetes/separated
resources:
  - lock
  - queue
  - cache
