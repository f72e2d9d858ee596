"""A real Kubernetes with one machine, in the namespaces of engines.py: containerd, the kubelet, kube-proxy and CoreDNS."""

import json
import secrets
from pathlib import Path
from typing import Any

from engines import HOST, REGISTRY, run, start_docker, succeeds, write
from nodes import Testbed, wait_until

SERVICES = "10.78.0.0/24"
PODS = "10.79.0.0/24"
SOCKET = "/run/pods/containerd.sock"
DNS_CACHE_SECONDS = 30
VOLUMES = 30
ADMISSION = "admissionregistration.k8s.io/v1beta1"


def get(*words: str) -> Any:
    return json.loads(run("kubectl", "get", *words, "--output=json"))


def create(home: Path, items: list[object]) -> None:
    run("kubectl", "create", "--filename", write(home / "items.json", json.dumps({"apiVersion": "v1", "kind": "List", "items": items})))


def start_registry(testbed: Testbed, tools: Path) -> None:
    """Docker pushes to it. For containerd it also stands for Docker Hub."""
    home = testbed.directory
    settings = {"version": "0.1", "http": {"addr": f"{HOST}:80"}, "storage": {"filesystem": {"rootdirectory": "/var/lib/registry"}}}
    testbed.spawn(["docker-registry", "serve", str(write(home / "registry.yml", json.dumps(settings)))], home / "registry.log")

    start_docker(testbed, tools, False, "--iptables=false", f"--insecure-registry={REGISTRY}")
    for image in "pause:1", "prom/prometheus:v3.5.0":
        run("docker", "tag", image, f"{REGISTRY}/{image}")
        run("docker", "push", f"{REGISTRY}/{image}")


def start_containerd(testbed: Testbed, tools: Path) -> None:
    home = testbed.directory
    addresses = {"type": "host-local", "subnet": PODS, "dataDir": "/run/pods/addresses"}
    bridge = {"type": "bridge", "bridge": "pods", "isDefaultGateway": True, "hairpinMode": True, "ipam": addresses}
    write(home / "cni/pods.conflist", json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))

    settings = f"""
        version = 2
        root = "/var/lib/pods"
        state = "/run/pods"
        grpc.address = "{SOCKET}"

        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{REGISTRY}/pause:1"
        disable_apparmor = true
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "{tools}/debian/usr/lib/cni", conf_dir = "{home}/cni" }}

        [plugins."io.containerd.grpc.v1.cri".registry.mirrors."*"]
        endpoint = ["http://{HOST}"]
    """
    testbed.spawn(["containerd", f"--config={write(home / 'containerd.toml', settings)}"], home / "containerd.log")


def start_control_plane(testbed: Testbed) -> Path:
    """Returns the file with which all clients log in."""
    home = testbed.directory
    token = secrets.token_hex(16)
    tokens = write(home / "tokens.csv", f"{token},drill,1,system:masters\n")
    key = home / "accounts.pem"
    run("openssl", "genrsa", "-out", key, "2048")

    login = {
        "current-context": "drill",
        "contexts": [{"name": "drill", "context": {"cluster": "drill", "user": "drill"}}],
        "clusters": [{"name": "drill", "cluster": {"server": f"https://{HOST}:6443", "insecure-skip-tls-verify": True}}],
        "users": [{"name": "drill", "user": {"token": token}}],
    }
    file = write(home / ".kube/config", json.dumps({"apiVersion": "v1", "kind": "Config", **login}))
    file.chmod(0o600)

    testbed.spawn(["etcd", "--data-dir=/var/lib/etcd", "--unsafe-no-fsync"], home / "etcd.log")
    flags = f"""--etcd-servers=http://127.0.0.1:2379 --cert-dir=/var/lib/apiserver --token-auth-file={tokens}
        --service-account-issuer=https://{HOST} --service-account-key-file={key} --service-account-signing-key-file={key}
        --service-cluster-ip-range={SERVICES} --advertise-address={HOST} --endpoint-reconciler-type=none
        --kubelet-preferred-address-types=InternalIP
        --feature-gates=MutatingAdmissionPolicy=true --runtime-config={ADMISSION}=true"""
    testbed.spawn(["kube-apiserver", *flags.split()], home / "apiserver.log")
    wait_until("the API server is ready", lambda: succeeds("kubectl", "get", "--raw=/readyz"), 180, 1)

    own = [f"--kubeconfig={file}", "--leader-elect=false", "--secure-port=0"]
    testbed.spawn(["kube-scheduler", *own], home / "scheduler.log")
    testbed.spawn(["kube-controller-manager", *own, "--flex-volume-plugin-dir=/var/lib/plugins"], home / "controllers.log")
    return file


def start_machine(testbed: Testbed, login: Path) -> None:
    home = testbed.directory
    settings = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{SOCKET}",
        "cgroupDriver": "cgroupfs",
        "oomScoreAdj": 0,
        "failSwapOn": False,
        "volumePluginDir": "/var/lib/plugins",
        "evictionHard": dict.fromkeys(["memory.available", "nodefs.available", "imagefs.available"], "0%"),
        "imageGCHighThresholdPercent": 100,
        "clusterDNS": [HOST],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
    }
    file = write(home / "kubelet.json", json.dumps(settings))
    testbed.spawn(["kubelet", f"--config={file}", f"--kubeconfig={login}", f"--node-ip={HOST}"], home / "kubelet.log")

    # The zeros keep it from changing settings of the kernel.
    flags = f"""--kubeconfig={login} --proxy-mode=iptables --cluster-cidr={PODS} --iptables-localhost-nodeports=false
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 --oom-score-adj=0"""
    testbed.spawn(["kube-proxy", *flags.split()], home / "proxy.log")
    run("ip", "route", "add", SERVICES, "dev", "drill")

    zones = f"""
        cluster.local {{
            bind {HOST}
            kubernetes cluster.local {{
                kubeconfig {login} drill
                ttl {DNS_CACHE_SECONDS}
            }}
            cache {DNS_CACHE_SECONDS}
        }}
        . {{
            bind {HOST}
            template ANY ANY {{
                rcode NXDOMAIN
            }}
        }}
    """
    testbed.spawn(["coredns", "-conf", str(write(home / "Corefile", zones))], home / "dns.log")


def offer_volumes(home: Path) -> None:
    default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    manner = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True}
    items: list[object] = [{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": default, **manner}]

    anywhere = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}
    for number in range(VOLUMES):
        path = Path(f"/var/lib/volumes/v{number}")
        path.mkdir(parents=True)
        place = {"local": {"path": str(path)}, "nodeAffinity": {"required": anywhere}}
        spec = {"storageClassName": "local", "capacity": {"storage": "50Gi"}, "accessModes": ["ReadWriteOnce"], **place}
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})

    create(home, items)


def overcommit_processors(home: Path) -> None:
    """Five nodes request more than a small machine has."""
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    patch = '[JSONPatch{op: "replace", path: "/spec/containers/0/resources/requests/cpu", value: "200m"}]'
    policy = {
        "matchConstraints": {"resourceRules": [pods]},
        "matchConditions": [{"name": "node", "expression": 'object.metadata.labels["app"] == "till"'}],
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}],
    }

    specs = {"MutatingAdmissionPolicy": policy, "MutatingAdmissionPolicyBinding": {"policyName": "small"}}
    create(home, [{"apiVersion": ADMISSION, "kind": kind, "metadata": {"name": "small"}, "spec": spec} for kind, spec in specs.items()])


def start_kubernetes(testbed: Testbed, tools: Path) -> None:
    start_registry(testbed, tools)
    start_containerd(testbed, tools)
    start_machine(testbed, start_control_plane(testbed))
    offer_volumes(testbed.directory)
    overcommit_processors(testbed.directory)

    wait_until("the machine is ready", lambda: succeeds("kubectl", "wait", "node/drill", "--for=condition=Ready"), 180, 1)
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
