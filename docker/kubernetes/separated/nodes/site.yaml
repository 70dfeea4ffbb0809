apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mufakat
spec:
  template:
    spec:
      containers:
        - name: mufakat
          env:
            # Repeated here because the variables of a patch come first, and a variable must be defined before its
            # use.
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The names of the three StatefulSets, as in ../../base/nodes.yaml.
            - name: LOCK
              value: mufakat-lock
            - name: LOCK_PEERS
              value: mufakat-peers-lock
            - name: QUEUE
              value: mufakat-queue
            - name: QUEUE_PEERS
              value: mufakat-peers-queue
            - name: CACHE
              value: mufakat-cache
            - name: CACHE_PEERS
              value: mufakat-peers-cache
            # The client addresses of each service. A node returns them when it gets a request for a service that it
            # does not host.
            - name: MUFAKAT_SITE
              value: "lock=$(LOCK)-0.$(LOCK_PEERS).$(NAMESPACE).svc:8000,\
                $(LOCK)-1.$(LOCK_PEERS).$(NAMESPACE).svc:8000,\
                $(LOCK)-2.$(LOCK_PEERS).$(NAMESPACE).svc:8000;\
                queue=$(QUEUE)-0.$(QUEUE_PEERS).$(NAMESPACE).svc:8000,\
                $(QUEUE)-1.$(QUEUE_PEERS).$(NAMESPACE).svc:8000,\
                $(QUEUE)-2.$(QUEUE_PEERS).$(NAMESPACE).svc:8000;\
                cache=$(CACHE)-0.$(CACHE_PEERS).$(NAMESPACE).svc:8000,\
                $(CACHE)-1.$(CACHE_PEERS).$(NAMESPACE).svc:8000,\
                $(CACHE)-2.$(CACHE_PEERS).$(NAMESPACE).svc:8000"
            # The addresses at which the nodes reach each other, so that the web page of any node can show all nodes.
            - name: MUFAKAT_SITE_NODES
              value: "$(LOCK)-0=$(LOCK)-0.$(LOCK_PEERS).$(NAMESPACE).svc:8000,\
                $(LOCK)-1=$(LOCK)-1.$(LOCK_PEERS).$(NAMESPACE).svc:8000,\
                $(LOCK)-2=$(LOCK)-2.$(LOCK_PEERS).$(NAMESPACE).svc:8000,\
                $(QUEUE)-0=$(QUEUE)-0.$(QUEUE_PEERS).$(NAMESPACE).svc:8000,\
                $(QUEUE)-1=$(QUEUE)-1.$(QUEUE_PEERS).$(NAMESPACE).svc:8000,\
                $(QUEUE)-2=$(QUEUE)-2.$(QUEUE_PEERS).$(NAMESPACE).svc:8000,\
                $(CACHE)-0=$(CACHE)-0.$(CACHE_PEERS).$(NAMESPACE).svc:8000,\
                $(CACHE)-1=$(CACHE)-1.$(CACHE_PEERS).$(NAMESPACE).svc:8000,\
                $(CACHE)-2=$(CACHE)-2.$(CACHE_PEERS).$(NAMESPACE).svc:8000"
