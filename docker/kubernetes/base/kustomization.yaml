# One StatefulSet of nodes and its related resources. The overlays in the sibling folders use it once or several
# times.
resources:
  - nodes.yaml
  - size.yaml
  - services.yaml
  - protection.yaml
configurations:
  - names.yaml
