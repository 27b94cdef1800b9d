# Three nodes with a volume each. See docs/containers.md. The image has to be where the machines of
# your cluster find it.
apiVersion: v1
kind: Service
metadata:
  name: dqlite
spec:
  clusterIP: None # gives each node a name, such as dqlite-0.dqlite
  publishNotReadyAddresses: true # nodes find each other before they are ready
  selector: { app: dqlite }
  ports: [{ name: dqlite, port: 9001 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dqlite
spec:
  serviceName: dqlite
  replicas: 3
  podManagementPolicy: Parallel # the first start needs all of them
  minReadySeconds: 30 # after an update, a node has to catch up before the next one stops
  selector: { matchLabels: { app: dqlite } }
  template:
    metadata:
      labels: { app: dqlite }
    spec:
      topologySpreadConstraints: # on different machines, if possible
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: dqlite } }
      containers:
        - name: node
          image: registry.example/dqlite:1
          args:
            - node
            - --dir=/var/lib/dqlite
            - --address=$(NAME).dqlite:9001
            - --members=$(DQLITE_CLUSTER)
          env:
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: DQLITE_CLUSTER
              value: dqlite-0.dqlite:9001,dqlite-1.dqlite:9001,dqlite-2.dqlite:9001
          readinessProbe: &probe
            exec: { command: [luadqlite, status, --node, "localhost:9001"] } # needs no name server
            periodSeconds: 20
            timeoutSeconds: 10
          livenessProbe: *probe
          volumeMounts: [{ name: data, mountPath: /var/lib/dqlite }]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
# Maintenance stops one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dqlite
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: dqlite } }
