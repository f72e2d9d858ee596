# The image, as the Dockerfile builds it. A new tag starts a rolling update.
image: "ringwork:0.4.0"
imagePullSecrets: []

# The Secret with the files of the directory `secret`. Empty for the name of the release.
secret: ""

# Change this with `helm upgrade`. Then nodes hand over their data before their pods are removed.
replicas: 3
# A new cluster forms when so many nodes are there. These first pods are the seeds of all others.
expectedNodes: 3
# After this time, such as 1h, a member that stays down is removed, and its copies are made again. It must be well
# above the time in which Kubernetes moves a pod and its volume to another machine.
removeAfter: forever
# The hook that does this. Switch it off for tools that apply the output of `helm template`, such as Argo CD. They would
# run it before the cluster exists. Run `ringwork cluster keep` yourself then, before you lower `replicas`.
resizeHook: true
# How long `helm upgrade` waits for nodes to leave. Give helm a --timeout above it.
leaveTimeout: 1h

# Any other settings of the nodes, such as `log.format: json`.
settings: {}
# Modules that the program no longer has, or that are switched off. The nodes delete their data.
dropModules: []
# Further variables of the nodes, in the form of Kubernetes.
env: []
# Further names for the nodes' certificates, such as that of a load balancer.
hostNames: []

resources:
  requests: {cpu: 500m, memory: 1Gi}
  # The node sizes its caches by this limit.
  limits: {memory: 1Gi}
storage:
  # To enlarge the volumes later, add --take-ownership to `helm upgrade`. The class must allow expansion.
  size: 10Gi
  # Choose a class with encrypted volumes. Empty for the default class.
  class: ""

# Pods are spread over the values of this label, and the copies of each key over the same zones. Kubernetes copies
# the label from the machine to the pod since 1.35; before that, the nodes have no location.
zoneLabel: topology.kubernetes.io/zone
nodeSelector: {}
tolerations: []

# A stopping pod serves for so long, until all proxies have removed it. It takes at least 5 s, so that the others see it go.
stopDelaySeconds: 10
# Before that, a deleted pod waits for up to this time until the cluster can spare it.
spareTimeoutSeconds: 86400

ingress:
  # The public name of the cluster. Empty for no ingress.
  host: ""
  # The Secret with the certificate for that name.
  tlsSecret: ""
  class: ""
  # The controller has to reach the pods with HTTPS. The chart tells that to ingress-nginx, and in the Service's appProtocol.
  annotations: {}

restore:
  # With `helm install`: serve nothing until a job has restored the archive. See docs/disaster-recovery.md.
  enabled: false
  # Further options of `ringwork restore`, such as --at=2027-01-05T09:30:00Z.
  options: []

backup:
  enabled: true
  # Empty for a persistent volume. A path must be on that volume, which is at /var/lib/ringwork.
  # s3://BUCKET/PREFIX needs a program with the feature s3, and the credentials in `env` or `credentials`.
  target: ""
  # A Secret with the variables for S3. Empty for none.
  credentials: ""
  # In place of those keys: a service account that may use the bucket. Name an existing one, or give the annotations for a
  # new one, such as `eks.amazonaws.com/role-arn: ARN`.
  serviceAccount: ""
  serviceAccountAnnotations: {}
  env: []
  size: 50Gi
  # For a point-in-time restore.
  keep: 7d
  # A cron schedule, such as "17 3 * * *", takes single backups instead of an archive. Nothing removes those.
  schedule: ""

monitoring:
  # `operator` creates a PodMonitor and a PrometheusRule, and `own` runs a Prometheus. `auto` takes the first if the
  # Prometheus Operator is installed. `none` does neither.
  mode: auto
  # The labels by which your operator's Prometheus selects these objects.
  labels: {}
  # For `own`: the image, and the HOST:PORT of each Alertmanager.
  image: prom/prometheus:v3.5.0
  alertmanagers: []
