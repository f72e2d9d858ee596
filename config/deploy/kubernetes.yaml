# The chart beside this file with its default values, for kubectl. Set the images, and see docs/production.md.
# It lacks the chart's hook: before you lower `replicas`, run `ringwork cluster keep` in a pod.
---
# Source: ringwork/templates/network.yaml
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
    # Clients need TLS and a login.
    - ports:
        - port: 8098
        - port: 8087

---
# Source: ringwork/templates/nodes.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringwork
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ringwork}

---
# Source: ringwork/templates/monitoring.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringwork-prometheus
data:
  prometheus.yml: |
    global: {scrape_interval: 15s, evaluation_interval: 15s}
    rule_files: [alerts.yml]
    alerting:
      alertmanagers:
        - static_configs: [{targets: []}]
    scrape_configs:
      - job_name: ringwork
        scheme: https
        tls_config: {ca_file: /etc/ringwork/secret/authority.pem}
        authorization: {credentials_file: /etc/ringwork/secret/monitor-token}
        static_configs:
          - targets: ["ringwork-0.ringwork-nodes:8098","ringwork-1.ringwork-nodes:8098","ringwork-2.ringwork-nodes:8098"]
  alerts.yml: |
    # Alert rules for Prometheus. They assume one job for each cluster. tests/process/alerts.rs causes each trouble.
    groups:
      - name: ringwork
        rules:
          # Dead nodes report nothing, and deleted pods are not even targets. So the job is known by its earlier samples.
          - alert: RingworkClusterDown
            expr: max by (job) (last_over_time(ringwork_ready[1w])) unless on (job) (up == 1 or ringwork_ready)
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: "No node of the cluster answers."
              description: "Start the nodes. If they run, check the address and the login with which Prometheus asks."
          - alert: RingworkMemberDown
            expr: max by (job) (ringwork_members{state="down"}) > 0
            for: 2m
            labels:
              severity: critical
            annotations:
              summary: "A member of the cluster is down."
              description: "Start it, or replace it. See docs/failures.md."
          - alert: RingworkNotReady
            expr: ringwork_ready == 0
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} does not serve requests."
              description: "Its /health/ready has the reason."
          - alert: RingworkModuleFails
            expr: ringwork_modules_failing == 1
            for: 2m
            labels:
              severity: critical
            annotations:
              summary: "A module keeps failing on {{ $labels.instance }}."
              description: "'ringwork doctor' names it, and the log has the cause. After a deploy, roll the node back."
          - alert: RingworkRouteBroken
            expr: ringwork_routes_broken == 1
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} cannot reach a member directly, although that is up."
              description: "'ringwork doctor' names the link. Check the firewalls and the MTU."
          - alert: RingworkDataLost
            expr: max by (job) (ringwork_partitions_lost) > 0
            labels:
              severity: critical
            annotations:
              summary: "Some keys have lost data on all of their replicas, and are refused."
              description: "Run 'ringwork doctor', and keep store.damaged on every node. See docs/failures.md."
          - alert: RingworkJoinNotCommitted
            expr: max by (job) (ringwork_members_joining) > 0
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "Nodes have asked to join, and hold no copies of the data yet."
              description: "Run 'ringwork cluster plan' and 'ringwork cluster commit'."
          - alert: RingworkAutomationWaits
            expr: max by (job) (ringwork_automation_waiting) > 0
            for: 2h
            labels:
              severity: warning
            annotations:
              summary: "The cluster cannot change its membership by itself."
              description: "'ringwork doctor' and the dashboard have the reason. See docs/automation.md."
          - alert: RingworkNotSettled
            expr: min by (job) (ringwork_settled) == 0
            for: 6h
            labels:
              severity: warning
            annotations:
              summary: "Partitions have been moving for six hours."
              description: "'ringwork handoff status' shows what they wait for."
          - alert: RingworkRequestsFail
            expr: >-
              sum by (job, module) (rate(ringwork_request_duration_seconds_count{module!="admin", outcome=~"refused|unknown|failed"}[5m]))
              / sum by (job, module) (rate(ringwork_request_duration_seconds_count[5m])) > 0.01
            for: 5m
            labels:
              severity: critical
            annotations:
              summary: "More than 1 % of the requests to {{ $labels.module }} are not served."
              description: "Run 'ringwork doctor'."
          - alert: RingworkRequestsSlow
            expr: >-
              histogram_quantile(0.99,
              sum by (job, module, le) (rate(ringwork_request_duration_seconds_bucket{module!="admin"}[5m]))) > 1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "One request in a hundred to {{ $labels.module }} takes more than a second."
              description: "Look for a node with a slow disk, or without idle CPU."
          - alert: RingworkCallsFail
            expr: >-
              sum by (job, module, kind, name) (rate(ringwork_calls_total{outcome="failed"}[10m]))
              / sum by (job, module, kind, name) (rate(ringwork_calls_total[10m])) > 0.05
            for: 15m
            labels:
              severity: warning
            annotations:
              summary: "The {{ $labels.kind }} {{ $labels.name }} of {{ $labels.module }} fails more than 5 % of the time."
              description: "The log has the errors. See docs/observability.md."
          - alert: RingworkMethodSlow
            expr: >-
              histogram_quantile(0.99,
              sum by (job, module, name, le) (rate(ringwork_call_run_seconds_bucket{kind="method"}[5m]))) > 1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "One call in a hundred of {{ $labels.name }} of {{ $labels.module }} runs for more than a second."
              description: "Other calls of its key wait meanwhile. Move slow work into a step or an effect."
          - alert: RingworkDiskFull
            expr: ringwork_disk_full == 1
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} refuses writes, because its disk is nearly full."
              description: "Enlarge the disk, or delete data and run 'ringwork compact'."
          - alert: RingworkDiskFillsUp
            expr: >-
              ringwork_disk_free_bytes / ringwork_disk_size_bytes < 0.4
              and predict_linear(ringwork_disk_free_bytes[6h], 86400) < 0
            for: 30m
            labels:
              severity: warning
            annotations:
              summary: "The disk of {{ $labels.instance }} will be full within a day."
              description: "Enlarge the disk, or join more nodes."
          - alert: RingworkNoRoomForALoss
            expr: ringwork_disk_shortfall_after_loss_bytes > 0
            for: 30m
            labels:
              severity: warning
            annotations:
              summary: "If a member were lost, its data would not fit on {{ $labels.instance }}."
              description: "Enlarge the disks, or join more nodes. Until then a lost member needs a replacement."
          - alert: RingworkTransfersWaitForRoom
            expr: ringwork_disk_refuses_transfers == 1
            for: 15m
            labels:
              severity: warning
            annotations:
              summary: "Transfers to {{ $labels.instance }} wait for room on its disk."
              description: "Enlarge the disk, join more nodes, or call the change off with 'ringwork cluster cancel'."
          - alert: RingworkDataSetAside
            expr: ringwork_stores_set_aside > 0
            for: 1h
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has data from before its removal that is not in the cluster."
              description: "Run 'ringwork doctor', which says why, and how to read that data."
          - alert: RingworkDiskDamaged
            expr: ringwork_store_damage_kept > 0
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has met damage on its disk."
              description: "Check the disk. When 'ringwork wait safe' passes, delete store.damaged in the node's data directory."
          - alert: RingworkDamageDoesNotHeal
            expr: ringwork_store_keyspaces_damaged > 0
            for: 15m
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} has damaged data that it cannot replace."
              description: "Start the nodes that have the other copies. See docs/failures.md."
          - alert: RingworkDiskSlow
            expr: ringwork_disk_slow == 1 or ringwork_disk_hung == 1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "The disk of {{ $labels.instance }} takes 100 ms or more for a sync."
              description: "Check the disk, and what else uses it."
          - alert: RingworkMemoryHigh
            expr: ringwork_memory_resident_bytes / ringwork_memory_limit_bytes > 0.9
            for: 15m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} uses more than 90 % of its memory."
              description: "Give it more memory, or join more nodes."
          - alert: RingworkOpenFilesHigh
            expr: ringwork_open_files / ringwork_open_files_limit > 0.9
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has nearly as many files open as it may."
              description: "Raise its limit of open files, and restart it."
          - alert: RingworkCertificateExpires
            expr: ringwork_certificate_expires_timestamp_seconds - time() < 30 * 86400
            for: 1h
            labels:
              severity: warning
            annotations:
              summary: "A certificate of {{ $labels.instance }} expires within 30 days."
              description: "Renew it. See docs/security.md."
          - alert: RingworkLoginsFail
            expr: rate(ringwork_logins_failed_total[10m]) > 1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} refuses more than one login a second."
              description: "A client has an old password, or somebody is guessing."
          - alert: RingworkEntitiesUnavailable
            expr: ringwork_entity_groups_without_leader > 0
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.instance }} has groups of entities without a leader or a majority."
              description: "Their keys refuse calls. Run the command 'entities status'."
          - alert: RingworkEntitiesAtRisk
            expr: ringwork_entity_groups_at_risk > 0
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} leads groups of entities that cannot lose another voter."
              description: "Start the missing node, or replace it."
          - alert: RingworkRunsStuck
            expr: ringwork_entity_runs_stuck > 0
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has runs of workflows that cannot go on."
              description: "The command 'entities runs --stuck' says why."
          - alert: RingworkKeysNeedAttention
            expr: ringwork_entity_keys_near_limit + ringwork_entity_keys_beyond_limit + ringwork_entity_keys_unindexed + ringwork_entity_keys_unmigrated > 0
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} has keys that outgrow a limit, or cannot be indexed or migrated."
              description: "The command 'doctor' names them."
          - alert: RingworkArchiveLags
            expr: ringwork_entity_archive_lag_seconds > 60 or ringwork_archive_lag_seconds > 60
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "The archive of {{ $labels.instance }} is behind."
              description: "See whether the command 'backup --follow' runs, and what it says."
          - alert: RingworkEntityStandbyLags
            expr: ringwork_entity_standby_lag_seconds > 60
            for: 2m
            labels:
              severity: warning
            annotations:
              summary: "The standby of the entities of {{ $labels.instance }} is behind."
              description: "See whether the command 'restore --follow' runs, and what it says."
          - alert: RingworkLinkLags
            expr: ringwork_replication_lag_seconds > 300
            for: 1m
            labels:
              severity: warning
            annotations:
              summary: "The link {{ $labels.link }} is more than five minutes behind at {{ $labels.instance }}."
              description: "Run 'ringwork replication status' for its last error."
          - alert: RingworkLinkExpires
            expr: ringwork_replication_expires_in_seconds < ringwork_replication_lag_seconds
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: "The link {{ $labels.link }} has used up half of the time for which it may be down."
              description: "Repair it now. After it has expired, the side without clients has to be filled anew. See docs/replication.md."
          - alert: RingworkStandbyLags
            expr: ringwork_replication_source_lag_seconds > 300
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} lacks writes of the cluster {{ $labels.source }}, or its first copy has not finished."
              description: "Run 'ringwork replication status' there, and at the source."
          - alert: RingworkCallInQuarantine
            expr: max without (instance) (ringwork_quarantined_calls) > 0
            for: 1m
            labels:
              severity: critical
            annotations:
              summary: "{{ $labels.method }} of {{ $labels.module }} {{ $labels.key }} has crashed a node, and is refused."
              description: "Correct the program, and run 'ringwork quarantine release'. See docs/quarantine.md."
          - alert: RingworkJobsWait
            expr: ringwork_outbox_oldest_due_seconds > 60
            for: 5m
            labels:
              severity: warning
            annotations:
              summary: "Timers, messages or effects have waited for more than a minute at {{ $labels.instance }}."
              description: "A receiver or an effect is slow, or an earlier message fails. 'ringwork doctor' names the key."
          - alert: RingworkVisitorKeysFail
            expr: ringwork_visitor_keys_failing == 1
            for: 10m
            labels:
              severity: warning
            annotations:
              summary: "{{ $labels.instance }} cannot renew the keys of the identity provider."
              description: "Tokens of new keys are refused, and withdrawn keys still count. 'ringwork doctor' says why."
---
# Source: ringwork/templates/backup.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: ringwork-backup
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}

---
# Source: ringwork/templates/network.yaml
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
# Source: ringwork/templates/network.yaml
apiVersion: v1
kind: Service
metadata:
  name: ringwork
spec:
  selector: {app: ringwork}
  ports:
    - {name: http, port: 8098, appProtocol: https}
    - {name: protobuf, port: 8087}
---
# Source: ringwork/templates/backup.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringwork-backup
spec:
  replicas: 1
  # An archive has one writer.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: ringwork-backup}
  template:
    metadata:
      labels: {app: ringwork-backup}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as RINGWORK_PORT for the services.
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      serviceAccountName: "default"
      containers:
        - name: backup
          image: "ringwork:0.4.0"
          command:
            - ringwork
            - backup
            - "/var/lib/ringwork/archive"
            - --follow
            - --keep=7d
          env:
            - {name: RINGWORK_NODE, value: "https://ringwork-0.ringwork-nodes:8098,https://ringwork-1.ringwork-nodes:8098,https://ringwork-2.ringwork-nodes:8098"}
            - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
            - {name: RINGWORK_LOGIN_FILE, value: /etc/ringwork/secret/backup-token}
          # So `helm --wait` fails if the service does not work.
          readinessProbe:
            exec: {command: [ringwork, wait, archived, --timeout=8s]}
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: backup, mountPath: /var/lib/ringwork}
      volumes:
        - name: secret
          secret:
            secretName: ringwork
            defaultMode: 0440
            items:
              - {key: authority.pem, path: authority.pem}
              - {key: backup-token, path: backup-token}
        - {name: tmp, emptyDir: {}}
        - {name: backup, persistentVolumeClaim: {claimName: ringwork-backup}}
---
# Source: ringwork/templates/monitoring.yaml
# It keeps its samples only while its pod exists. To see it: kubectl port-forward deployment/ringwork-prometheus 9090
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringwork-prometheus
spec:
  replicas: 1
  selector:
    matchLabels: {app: ringwork-prometheus}
  template:
    metadata:
      labels: {app: ringwork-prometheus}
      annotations:
        checksum/config: "a6f69180e1f409e7e2ba8bbd45c5e044ab79e3a3d617b25d12f02944f30651be"
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as RINGWORK_PORT for the services.
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: prometheus
          image: "prom/prometheus:v3.5.0"
          command:
            - prometheus
            - --config.file=/etc/prometheus/prometheus.yml
            - --storage.tsdb.path=/prometheus
            - --storage.tsdb.retention.size=1GB
            # It has no login, so other pods must not reach it.
            - --web.listen-address=127.0.0.1:9090
          resources:
            requests: {cpu: 50m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/prometheus, readOnly: true}
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: samples, mountPath: /prometheus}
      volumes:
        - {name: config, configMap: {name: ringwork-prometheus}}
        - name: secret
          secret:
            secretName: ringwork
            defaultMode: 0440
            items:
              - {key: authority.pem, path: authority.pem}
              - {key: monitor-token, path: monitor-token}
        - {name: samples, emptyDir: {}}

---
# Source: ringwork/templates/nodes.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringwork
spec:
  serviceName: ringwork-nodes
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app: ringwork}
  template:
    metadata:
      labels: {app: ringwork}
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables such as RINGWORK_PORT for the services.
      enableServiceLinks: false
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 86520
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: ringwork}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: ringwork}
      containers:
        - name: ringwork
          image: "ringwork:0.4.0"
          command: [ringwork, start]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RINGWORK__NODE__LOCATION
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            - {name: RINGWORK__NODE__NAME, value: "$(POD)"}
            - {name: RINGWORK__NODE__DATA_DIR, value: /var/lib/ringwork/data}
            - {name: RINGWORK__HTTP__ADDRESS, value: "0.0.0.0:8098"}
            - {name: RINGWORK__HTTP__DRAIN_DELAY, value: "10s"}
            - {name: RINGWORK__KV__PB_ADDRESS, value: "0.0.0.0:8087"}
            - {name: RINGWORK__CLUSTER__ADDRESS, value: "0.0.0.0:8099"}
            - {name: RINGWORK__CLUSTER__ADVERTISE, value: "$(POD).ringwork-nodes:8099"}
            - {name: RINGWORK__CLUSTER__SEEDS, value: "ringwork-0.ringwork-nodes:8099,ringwork-1.ringwork-nodes:8099,ringwork-2.ringwork-nodes:8099"}
            - {name: RINGWORK__CLUSTER__AUTOMATIC, value: "true"}
            - {name: RINGWORK__CLUSTER__EXPECTED_NODES, value: "3"}
            - {name: RINGWORK__CLUSTER__REMOVE_AFTER, value: "forever"}
            - {name: RINGWORK__SECURITY__REQUIRED, value: "true"}
            - {name: RINGWORK__SECURITY__SECRET, value: /etc/ringwork/secret}
            - {name: RINGWORK__SECURITY__HOST_NAMES, value: "ringwork,ringwork.default,ringwork.default.svc,ringwork.default.svc.cluster.local"}
            # For commands in the pod.
            - {name: RINGWORK_NODE, value: "https://localhost:8098"}
            - {name: RINGWORK_CERTIFICATES, value: /etc/ringwork/secret}
          ports:
            - {name: http, containerPort: 8098}
            - {name: protobuf, containerPort: 8087}
            - {name: cluster, containerPort: 8099}
          startupProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
            terminationGracePeriodSeconds: 120
          livenessProbe:
            httpGet: {path: /health/live, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            terminationGracePeriodSeconds: 120
          # A restarted pod is ready when the next one may stop, so a rolling update waits for that.
          readinessProbe:
            httpGet: {path: /health/safe, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            periodSeconds: 2
            failureThreshold: 5
          # Kubernetes deletes the next pod of an update even while another one is down.
          lifecycle:
            preStop:
              exec: {command: [ringwork, wait, spared, --deleted, "--timeout=86400s"]}
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"500m","memory":"1Gi"}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringwork}
            - {name: secret, mountPath: /etc/ringwork/secret, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: ringwork
            defaultMode: 0440
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
