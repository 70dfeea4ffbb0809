# This folder is a Helm chart. Its templates read the kustomize manifests beside them, so both have one source.
apiVersion: v2
name: mufakat
description: A lock manager, an at-least-once queue and a coherent cache, replicated by Raft
type: application
version: 0.5.0
kubeVersion: ">=1.26.0-0"
