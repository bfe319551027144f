# Six nodes (three masters with one replica each), and the job that forms their cluster. Pods get new
# addresses when they restart, and find each other again by the names in NODES.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sentrio
  labels: {app.kubernetes.io/name: sentrio}
data:
  NODES: >-
    sentrio-0.sentrio:6379 sentrio-1.sentrio:6379 sentrio-2.sentrio:6379
    sentrio-3.sentrio:6379 sentrio-4.sentrio:6379 sentrio-5.sentrio:6379
  REPLICAS: "1"
  OPTIONS: >-
    --protected-mode no
    --cluster-enabled yes
    --cluster-databases 16
    --cluster-node-timeout 5000
    --cluster-replica-no-failover yes
    --sync-replication yes
    --sync-sentinels sentrio-sentinel-0.sentrio-sentinel:26379
    sentrio-sentinel-1.sentrio-sentinel:26379 sentrio-sentinel-2.sentrio-sentinel:26379
    --appendonly yes
    --appendfsync everysec
    --maxmemory 1gb
    --maxmemory-policy noeviction
---
# The password of all nodes and sentinels. To keep it out of this file, create the secret by hand:
#   kubectl create secret generic sentrio --from-literal=password=...
apiVersion: v1
kind: Secret
metadata:
  name: sentrio
  labels: {app.kubernetes.io/name: sentrio}
type: Opaque
stringData:
  password: ""
---
# The pods' names. They must resolve before the pods are ready, because pods become ready only after
# they have formed a cluster.
apiVersion: v1
kind: Service
metadata:
  name: sentrio
  labels: {app.kubernetes.io/name: sentrio}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sentrio}
  ports:
    - {name: client, port: 6379, targetPort: client}
    - {name: bus, port: 16379, targetPort: bus}
    - {name: metrics, port: 9121, targetPort: metrics}
---
# The address for clients with support for clusters, which are then redirected to the pods.
apiVersion: v1
kind: Service
metadata:
  name: sentrio-client
  labels: {app.kubernetes.io/name: sentrio}
spec:
  selector: {app.kubernetes.io/name: sentrio}
  ports:
    - {name: client, port: 6379, targetPort: client}
---
# The address for all other clients. Each node is a router at this port.
apiVersion: v1
kind: Service
metadata:
  name: sentrio-router
  labels: {app.kubernetes.io/name: sentrio}
spec:
  selector: {app.kubernetes.io/name: sentrio}
  ports:
    - {name: router, port: 6379, targetPort: router}
---
# Only one pod at a time may be evicted, for example when machines are drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sentrio
  labels: {app.kubernetes.io/name: sentrio}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: sentrio}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sentrio
  labels: {app.kubernetes.io/name: sentrio}
spec:
  serviceName: sentrio
  replicas: 6
  # Start all pods at once, since none is ready before all of them form a cluster.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # Time for a restarted pod to join its in-sync set, before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: sentrio}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sentrio}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9121"
    spec:
      # Time for a last snapshot, and for replicas to receive the last writes.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: sentrio}
                topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: sentrio}
      containers:
        - name: node
          image: sentrio:latest
          imagePullPolicy: IfNotPresent
          args: [node, --port, "6379", --router-port, "6380"]
          envFrom:
            - configMapRef: {name: sentrio}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NODE_NAME
              value: $(POD_NAME).sentrio
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: sentrio, key: password}
          ports:
            - {name: client, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: router, containerPort: 6380}
            - {name: metrics, containerPort: 9121}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            # While a snapshot is written, each page that clients change needs memory twice.
            limits: {memory: 3Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
# Forms the cluster, or adds further pods to it. To run it again, delete the job (kubectl delete job
# sentrio-form) and apply this file.
apiVersion: batch/v1
kind: Job
metadata:
  name: sentrio-form
  labels: {app.kubernetes.io/name: sentrio-form}
spec:
  backoffLimit: 20
  template:
    metadata:
      labels: {app.kubernetes.io/name: sentrio-form}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: form
          image: sentrio:latest
          imagePullPolicy: IfNotPresent
          args: [form]
          envFrom:
            - configMapRef: {name: sentrio}
          env:
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: sentrio, key: password}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 192Mi}
          volumeMounts:
            - {name: tmp, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
