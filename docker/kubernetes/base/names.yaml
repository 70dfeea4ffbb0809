# Makes kustomize also apply namePrefix and nameSuffix to environment variables whose whole value is a resource name.
nameReference:
  - kind: StatefulSet
    group: apps
    fieldSpecs:
      - kind: StatefulSet
        path: spec/template/spec/containers/env/value
  - kind: Service
    fieldSpecs:
      - kind: StatefulSet
        path: spec/template/spec/containers/env/value
# Makes the field `replicas` of a kustomization also change size.yaml.
replicas:
  - kind: ConfigMap
    path: data/replicas
