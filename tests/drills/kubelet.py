"""A Kubernetes cluster without a container engine. The API server, etcd and the controllers are the real ones, and listen
on loopback. This file is the scheduler, the kubelet and the DNS: it runs the pods with `containers`.
"""

import base64
import datetime
import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import threading
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from containers import SUBNET, Container, Image, Network, run
from nodes import Connection, Failure, require, wait_until

API = "https://127.0.0.1:6443"
CORE = "/api/v1/namespaces/default"
CONTROLLERS = "statefulset,deployment,replicaset,job,cronjob,disruption,garbagecollector,serviceaccount"
ZONE_LABEL = "topology.kubernetes.io/zone"
POLL_SECONDS = 0.5
RESTART_PAUSE_SECONDS = 5

# Like the kubelet's probes. The API server has signed its own certificate.
UNVERIFIED = ssl.create_default_context()
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE


class Kubernetes:
    def __init__(self, directory: Path, images: Mapping[str, Image]) -> None:
        self.directory, self.images = directory, images
        self.network = Network(directory)
        self.token = secrets.token_hex()
        self.pods: dict[str, Pod] = {}
        self.errors: list[str] = []
        # The pods whose machines are gone, and those whose volumes are to be emptied before their next start.
        self.dead: set[str] = set()
        self.emptied: set[str] = set()

        self.start_control_plane()
        threading.Thread(target=self.follow_pods, daemon=True).start()

    def start_control_plane(self) -> None:
        directory = self.directory
        (directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "genrsa", "-out", directory / "accounts.pem", "2048")
        os.environ["KUBECONFIG"] = str(directory / "kubeconfig")
        (directory / "kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "drill",
            "clusters": [{"name": "drill", "cluster": {"server": API, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "drill", "user": {"token": self.token}}],
            "contexts": [{"name": "drill", "context": {"cluster": "drill", "user": "drill"}}],
        }))

        self.spawn(f"etcd --data-dir {directory}/etcd --unsafe-no-fsync")
        self.spawn(
            f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={SUBNET}.1 "
            f"--cert-dir={directory}/api --token-auth-file={directory}/tokens --service-cluster-ip-range=10.78.0.0/24 "
            f"--service-account-issuer=drill --service-account-key-file={directory}/accounts.pem "
            f"--service-account-signing-key-file={directory}/accounts.pem --endpoint-reconciler-type=none"
        )
        wait_until("the API server answers", lambda: self.ask("GET", CORE) is not None, 300, 1)
        self.spawn(
            f"kube-controller-manager --kubeconfig={directory}/kubeconfig --controllers={CONTROLLERS} "
            "--leader-elect=false --secure-port=0"
        )

        self.must("PATCH", CORE, {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        wait_until("the controllers run", lambda: self.ask("GET", f"{CORE}/serviceaccounts/default"), 300, 1)
        privileged = {"metadata": {"name": "privileged"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
        require(self.ask("POST", f"{CORE}/pods", privileged) is None, "the restricted level is not enforced")

    def spawn(self, command: str) -> None:
        with (self.directory / f"{command.split()[0]}.log").open("wb") as log:
            subprocess.Popen(command.split(), stdout=log, stderr=log)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """`None` if the request has failed."""
        headers = {"authorization": f"Bearer {self.token}"}
        if method == "PATCH":
            headers["content-type"] = "application/merge-patch+json"

        connection = Connection(API, tls=UNVERIFIED)
        answer = connection.ask(method, path, body, headers)
        connection.close()
        return answer.json() if answer.ok else None

    def must(self, method: str, path: str, body: object = None) -> Any:
        answer = self.ask(method, path, body)
        require(answer is not None, f"{method} {path} has failed")
        return answer

    def follow_pods(self) -> None:
        seen: set[str] = set()
        while True:
            for found in (self.ask("GET", f"{CORE}/pods") or {"items": []})["items"]:
                name, uid = found["metadata"]["name"], found["metadata"]["uid"]
                if uid not in seen:
                    seen.add(uid)
                    self.pods[name] = Pod(self, found)
                self.pods[name].is_deleted = "deletionTimestamp" in found["metadata"]

            nodes = [pod for pod in list(self.pods.values()) if pod.subdomain and not pod.has_ended]
            names = [(pod.address, f"{pod.name}.{pod.subdomain}") for pod in nodes]
            self.network.set_names(names + [(pod.address, pod.labels["app"]) for pod in nodes if pod.serves()])
            time.sleep(POLL_SECONDS)

    def of_app(self, app: str) -> list["Pod"]:
        return [pod for pod in list(self.pods.values()) if pod.labels["app"] == app and not pod.has_ended]


class Pod:
    """A thread that runs the only container of a pod."""

    def __init__(self, cluster: Kubernetes, found: Any) -> None:
        self.cluster, self.spec = cluster, found["spec"]
        self.name: str = found["metadata"]["name"]
        self.uid: str = found["metadata"]["uid"]
        self.labels: dict[str, str] = found["metadata"]["labels"]
        self.subdomain: str | None = self.spec.get("subdomain")
        self.address = cluster.network.attach()
        self.is_ready = self.is_deleted = self.has_ended = False
        self.restarts = 0

        # Kubernetes 1.35 copies this label from the machine.
        if self.subdomain:
            self.labels[ZONE_LABEL] = f"zone{int(self.name.rpartition('-')[2]) % 3}"

        [self.own] = self.spec["containers"]
        self.container = self.create_container()
        threading.Thread(target=self.run_or_report, daemon=True).start()

    def serves(self) -> bool:
        return self.is_ready and not self.is_deleted

    def variables(self) -> dict[str, str]:
        fields = {"metadata.name": self.name} | {f"metadata.labels['{key}']": text for key, text in self.labels.items()}
        variables: dict[str, str] = {}
        for variable in self.own.get("env", []):
            if "valueFrom" in variable:
                variables[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
            else:
                variables[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], variable["value"])
        return variables

    def volume(self, volume: Any) -> Path:
        cluster, group = self.cluster, self.spec["securityContext"]["fsGroup"]
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        directory = cluster.directory / "volumes" / str(claim or f"{self.uid}-{volume['name']}")
        if claim and self.name in cluster.emptied:
            cluster.emptied.remove(self.name)
            shutil.rmtree(directory)
        directory.mkdir(parents=True, exist_ok=True)
        os.chown(directory, 0, group)
        directory.chmod(0o2770)

        files: dict[str, bytes] = {}
        source = volume.get("secret") or volume.get("configMap") or {}
        if "secret" in volume:
            stored = cluster.must("GET", f"{CORE}/secrets/{source['secretName']}")["data"]
            items = source.get("items") or [{"key": key, "path": key} for key in stored]
            files = {item["path"]: base64.b64decode(stored[item["key"]]) for item in items}
        elif "configMap" in volume:
            files = {key: text.encode() for key, text in cluster.must("GET", f"{CORE}/configmaps/{source['name']}")["data"].items()}

        for name, content in files.items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(source["defaultMode"])
        return directory

    def create_container(self) -> Container:
        cluster = self.cluster
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        mounts = {mount["mountPath"]: (volumes[mount["name"]], not mount.get("readOnly")) for mount in self.own["volumeMounts"]}
        user = str(self.spec["securityContext"]["runAsUser"])
        log = cluster.directory / f"{self.name}.log"
        return Container(cluster.images[self.own["image"]], cluster.network, self.address, user, self.variables(), mounts, log)

    def report(self, phase: str, is_ready: bool) -> None:
        self.is_ready = is_ready
        now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        self.cluster.ask("PATCH", f"{CORE}/pods/{self.name}/status", {"status": {"phase": phase, "conditions": [condition]}})

    def passes(self, probe: Any) -> bool:
        request = probe["httpGet"]
        port = next(port["containerPort"] for port in self.own["ports"] if port["name"] == request["port"])
        connection = Connection(f"{request['scheme'].lower()}://{self.address}:{port}", probe["timeoutSeconds"], UNVERIFIED)
        answer = connection.ask("GET", request["path"])
        connection.close()
        return answer.ok

    def watch_container(self) -> None:
        """Runs the probes until the container ends or the pod is deleted."""
        probes = {kind: self.own[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness") if f"{kind}Probe" in self.own}
        due, failures = dict.fromkeys(probes, 0.0), dict.fromkeys(probes, 0)
        self.report("Running", is_ready=not probes)

        while self.container.exit_code() is None and not self.is_deleted:
            for kind, probe in list(probes.items()):
                if time.monotonic() < due[kind] or (kind != "startup" and "startup" in probes):
                    continue
                due[kind] = time.monotonic() + probe["periodSeconds"]
                failures[kind] = 0 if self.passes(probe) else failures[kind] + 1
                has_failed = failures[kind] >= probe["failureThreshold"]

                if kind == "readiness" and (has_failed if self.is_ready else not failures[kind]):
                    self.report("Running", not self.is_ready)
                elif kind == "startup" and not failures[kind]:
                    del probes[kind]
                elif kind != "readiness" and has_failed:
                    raise Failure(f"its {kind} probe has failed")
            time.sleep(POLL_SECONDS / 2)

    def stop(self) -> None:
        process = self.container.process
        if process and process.poll() is None:
            delay = self.own.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
            time.sleep(delay)
            process.terminate()
            process.wait(self.spec["terminationGracePeriodSeconds"] - delay)

    def run(self) -> None:
        path = f"{CORE}/pods/{self.name}"
        self.cluster.must("POST", f"{path}/binding", {"metadata": {"name": self.name}, "target": {"name": "machine"}})

        restarts_at = 0.0
        while not self.is_deleted:
            if time.monotonic() >= restarts_at and self.name not in self.cluster.dead:
                self.container.start(self.own["command"])
                self.watch_container()
                code = self.container.exit_code()

                policy = self.spec["restartPolicy"]
                is_final = code is not None and (policy == "Never" or (policy == "OnFailure" and code == 0))
                self.report(("Failed" if code else "Succeeded") if is_final else "Running", is_ready=False)
                self.restarts += code is not None and not is_final
                restarts_at = float("inf") if is_final else time.monotonic() + RESTART_PAUSE_SECONDS
            time.sleep(POLL_SECONDS / 2)

        self.stop()
        self.has_ended = True
        self.cluster.network.detach(self.address)
        self.cluster.ask("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def run_or_report(self) -> None:
        try:
            self.run()
        except (Failure, subprocess.TimeoutExpired) as error:
            self.cluster.errors.append(f"{self.name}: {error}")
