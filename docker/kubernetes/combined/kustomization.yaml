# Three nodes that each run all three services: kubectl apply -k docker/kubernetes/combined
resources:
  - ../base
labels:
  - pairs:
      app.kubernetes.io/component: all
    includeSelectors: true
