# The Service for clients. It routes to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: mufakat
spec:
  selector:
    app.kubernetes.io/name: mufakat
  ports:
    - name: http
      port: 8000
      targetPort: http
    - name: redis
      port: 6380
      targetPort: redis
---
# Gives each pod its own DNS name, even before it is ready. The nodes must reach each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: mufakat-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: mufakat
  ports:
    - name: http
      port: 8000
      targetPort: http
    - name: peers
      port: 18000
      targetPort: peers
    - name: redis
      port: 6380
      targetPort: redis
