# Runs the pods with their volumes and settings, but does not start the nodes. Use it to recover or inspect the stored
# data (docs/operate/kustomize.md).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
    patch: |
      - {op: replace, path: /spec/template/spec/containers/0/command, value: ["sleep", "infinity"]}
      - {op: remove, path: /spec/template/spec/containers/0/startupProbe}
      - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
      - {op: remove, path: /spec/template/spec/containers/0/readinessProbe}
