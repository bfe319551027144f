# Three sentinels, each on a machine of its own, that monitor the cluster of cluster.yml. Their volumes
# hold the shards' in-sync sets, and must be kept like those of the nodes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: sentrio-sentinel
  labels: {app.kubernetes.io/name: sentrio-sentinel}
data:
  MONITORED: cluster
  SENTINEL: |
    protected-mode no
    sentinel resolve-hostnames yes
    sentinel monitor-cluster cluster sentrio-0.sentrio 6379 2
    sentinel down-after-milliseconds cluster 2000
    sentinel failover-timeout cluster 60000
---
apiVersion: v1
kind: Service
metadata:
  name: sentrio-sentinel
  labels: {app.kubernetes.io/name: sentrio-sentinel}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: sentrio-sentinel}
  ports:
    - {name: sentinel, port: 26379, targetPort: sentinel}
    - {name: metrics, port: 9121, targetPort: metrics}
---
# Two sentinels must always run, since a failover and each change of an in-sync set need a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sentrio-sentinel
  labels: {app.kubernetes.io/name: sentrio-sentinel}
spec:
  minAvailable: 2
  selector:
    matchLabels: {app.kubernetes.io/name: sentrio-sentinel}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sentrio-sentinel
  labels: {app.kubernetes.io/name: sentrio-sentinel}
spec:
  serviceName: sentrio-sentinel
  replicas: 3
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {app.kubernetes.io/name: sentrio-sentinel}
  template:
    metadata:
      labels: {app.kubernetes.io/name: sentrio-sentinel}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9121"
    spec:
      terminationGracePeriodSeconds: 20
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
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: {app.kubernetes.io/name: sentrio-sentinel}
              topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: sentrio-sentinel}
      containers:
        - name: sentinel
          image: sentrio:latest
          imagePullPolicy: IfNotPresent
          args: [sentinel, --port, "26379"]
          envFrom:
            - configMapRef: {name: sentrio-sentinel}
          env:
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: sentrio, key: password}
          ports:
            - {name: sentinel, containerPort: 26379}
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
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 192Mi}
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
          requests: {storage: 64Mi}
