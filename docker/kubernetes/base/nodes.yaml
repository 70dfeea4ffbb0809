# The nodes that host one set of Raft groups. Each node is a pod with a stable name and a persistent volume.
# The Helm chart also builds its resources from the files in this folder (../templates).
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mufakat
spec:
  serviceName: mufakat-peers
  replicas: 3
  # A new cluster needs all its nodes to become ready, so the pods must start in parallel.
  podManagementPolicy: Parallel
  # Updates restart one pod at a time, and wait until that pod is ready.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: mufakat
  template:
    metadata:
      labels:
        app.kubernetes.io/name: mufakat
    spec:
      # A node does not use the Kubernetes API. Service links would add MUFAKAT_... variables that are not valid
      # settings.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Time for the node to transfer leadership and respond to waiting clients.
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Spread the pods over hosts and zones as far as possible. Hosts that cannot run these pods, such as control
      # plane hosts, are ignored. Otherwise the scheduler would wait for each of them to get a pod first.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: mufakat
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: mufakat
      containers:
        - name: mufakat
          image: mufakat:local
          # An entry of `env` overrides the value in mufakat-settings, so the shell combines the two.
          command:
            - sh
            - -c
            - |
              export MUFAKAT_REDIS_SITE="${MUFAKAT_REDIS_SITE-$DEFAULT_REDIS_SITE}"
              export MUFAKAT_ALLOWED_HOSTS="$MUFAKAT_ALLOWED_HOSTS${MORE_ALLOWED_HOSTS:+,$MORE_ALLOWED_HOSTS}"
              exec "$@"
            - sh
            - mufakat
            - serve
          # Wait until the Service stops routing to this pod, because a stopping node accepts no new connections.
          lifecycle:
            preStop:
              exec:
                command: ["sleep", "3"]
          ports:
            - name: http
              containerPort: 8000
            - name: peers
              containerPort: 18000
            - name: redis
              containerPort: 6380
          envFrom:
            # MUFAKAT_CLUSTER_SECRET and MUFAKAT_AUTH_TOKENS or MUFAKAT_AUTH_TOKENS_FILE.
            - secretRef:
                name: mufakat-secrets
            # All other settings.
            - configMapRef:
                name: mufakat-settings
                optional: true
          # $(NAME) refers to a variable that is defined earlier in this list.
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The names of this StatefulSet and of its headless Service. Kustomize also renames them here
            # (names.yaml).
            - name: SET
              value: mufakat
            - name: PEERS
              value: mufakat-peers
            - name: MUFAKAT_GROUPS
              value: lock,queue,cache
            - name: MUFAKAT_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # The initial members of the cluster. Additional pods join automatically, with the address below.
            - name: MUFAKAT_CLUSTER
              value: "$(SET)-0=$(SET)-0.$(PEERS).$(NAMESPACE).svc:8000,\
                $(SET)-1=$(SET)-1.$(PEERS).$(NAMESPACE).svc:8000,\
                $(SET)-2=$(SET)-2.$(PEERS).$(NAMESPACE).svc:8000"
            - name: MUFAKAT_JOIN_AS
              value: $(MUFAKAT_NODE_ID).$(PEERS).$(NAMESPACE).svc:8000
            # Other host names that clients may use: the names of the Service, and the short and long names of the
            # pod.
            - name: MUFAKAT_ALLOWED_HOSTS
              value: "$(SET),$(SET).$(NAMESPACE),$(SET).$(NAMESPACE).svc,\
                $(SET).$(NAMESPACE).svc.cluster.local,\
                $(MUFAKAT_NODE_ID).$(PEERS),$(MUFAKAT_NODE_ID).$(PEERS).$(NAMESPACE),\
                $(MUFAKAT_NODE_ID).$(PEERS).$(NAMESPACE).svc.cluster.local"
            - name: MUFAKAT_LISTEN_HOST
              value: 0.0.0.0
            # Port for Redis clients. Only nodes that host the cache listen on it.
            - name: MUFAKAT_REDIS_PORT
              value: "6380"
            # The nodes that a Sentinel may name as master. Pods without the cache ignore this setting.
            - name: DEFAULT_REDIS_SITE
              value: "$(SET)-0=$(SET)-0.$(PEERS).$(NAMESPACE).svc:6380,\
                $(SET)-1=$(SET)-1.$(PEERS).$(NAMESPACE).svc:6380,\
                $(SET)-2=$(SET)-2.$(PEERS).$(NAMESPACE).svc:6380"
            - name: MUFAKAT_DATA_DIR
              value: /var/lib/mufakat
            - name: MORE_ALLOWED_HOSTS
              valueFrom:
                configMapKeyRef:
                  name: mufakat-settings
                  key: MUFAKAT_ALLOWED_HOSTS
                  optional: true
            # If the first three pods lose their volumes, the data of these prevents a new, empty cluster.
            - name: _MUFAKAT_ADDED_NODES
              value: "$(SET)-3=$(SET)-3.$(PEERS).$(NAMESPACE).svc:8000,\
                $(SET)-4=$(SET)-4.$(PEERS).$(NAMESPACE).svc:8000"
            # A new cluster needs the reply of this many pods. Without the ConfigMap, it needs all five.
            - name: _MUFAKAT_NODE_COUNT
              valueFrom:
                configMapKeyRef:
                  name: mufakat
                  key: replicas
                  optional: true
            # Makes `mufakat` commands in the pod give their advice as kubectl commands.
            - name: _MUFAKAT_CALLER
              value: kubectl -n $(NAMESPACE)
          # A node reads its log before it listens, and a large log takes longer. The probe allows 30 minutes.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 900
          # Checks only that the process responds. It does not require a leader, because a restart would not help to
          # elect one.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 3
          # A frozen pod is unready within 4 s. An election makes /readyz fail on all pods, but three failures in a
          # row take 2 s, which is longer than an election.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 1
            timeoutSeconds: 1
            failureThreshold: 3
          # There is no CPU limit, because a throttled node delays the requests of its clients. The memory covers
          # the limits of all three groups (docs/reference/limits.md), plus a snapshot. A higher request could keep
          # the pods of an existing cluster from being scheduled, so docs/operate/kustomize.md sets it for new ones.
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 6Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/mufakat
            - name: certs
              mountPath: /certs
              readOnly: true
            # Kubernetes updates the files of a Secret only in a mount without `subPath`.
            - name: tokens
              mountPath: /tokens
              readOnly: true
      # Optional certificates and an optional token file (docs/operate/kustomize.md).
      volumes:
        - name: certs
          secret:
            secretName: mufakat-certs
            optional: true
            defaultMode: 0440
        - name: tokens
          secret:
            secretName: mufakat-tokens
            optional: true
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
