# The base nodes, patched with the addresses of the other services.
resources:
  - ../../base
patches:
  - path: site.yaml
