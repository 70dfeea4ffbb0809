# The number of pods. It is not part of the pod template, because scaling would then restart all pods. This ConfigMap
# has the name of the StatefulSet, so the field `replicas` of a kustomization changes both (names.yaml).
apiVersion: v1
kind: ConfigMap
metadata:
  name: mufakat
data:
  replicas: "3"
