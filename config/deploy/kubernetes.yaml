# Three nodes without security, which only pods of this namespace may reach. Set `image` to one built from Dockerfile.
#
#   kubectl apply -f config/deploy/kubernetes.yaml && kubectl rollout status statefulset/ringwork
#   kubectl exec ringwork-0 -- sh -c 'ringwork cluster plan && ringwork cluster commit'
apiVersion: v1
kind: Service
metadata:
  name: ringwork-nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app: ringwork}
  ports:
    - {name: cluster, port: 8099}
---
apiVersion: v1
kind: Service
metadata:
  name: ringwork
spec:
  selector: {app: ringwork}
  ports:
    - {name: http, port: 8098}
    - {name: protobuf, port: 8087}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ringwork
spec:
  podSelector:
    matchLabels: {app: ringwork}
  ingress:
    - from: [{podSelector: {matchLabels: {app: ringwork}}}]
      ports: [{port: 8099}]
    - from: [{podSelector: {}}]
      ports: [{port: 8098}, {port: 8087}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringwork
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ringwork}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringwork
spec:
  serviceName: ringwork-nodes
  # Before you lower this, let the last node leave the cluster.
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 30
  selector:
    matchLabels: {app: ringwork}
  template:
    metadata:
      labels: {app: ringwork}
    spec:
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      # Kubernetes would set variables such as RINGWORK_PORT for the services above.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: ringwork}
      containers:
        - name: ringwork
          image: ringwork:0.3.0
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: RINGWORK__NODE__NAME, value: "$(POD)"}
            - {name: RINGWORK__CLUSTER__ADDRESS, value: "0.0.0.0:8099"}
            - {name: RINGWORK__CLUSTER__ADVERTISE, value: "$(POD).ringwork-nodes:8099"}
            - name: RINGWORK__CLUSTER__SEEDS
              value: ringwork-0.ringwork-nodes:8099,ringwork-1.ringwork-nodes:8099,ringwork-2.ringwork-nodes:8099
          ports:
            - {name: http, containerPort: 8098}
            - {name: protobuf, containerPort: 8087}
            - {name: cluster, containerPort: 8099}
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            timeoutSeconds: 5
          # A restarted pod is ready when the next one may stop, so a rolling update waits for that.
          readinessProbe:
            httpGet: {path: /health/safe, port: http}
            timeoutSeconds: 5
            periodSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            # The node sizes its caches by this limit.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwork}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
