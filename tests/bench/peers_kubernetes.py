"""Kubernetes' side of peers.py: conda-forge's control plane on Debian 13's etcd, with nodes that are only API objects.

In Kubernetes' favour, only etcd is replicated. There is one API server, which calls etcd's leader, and one scheduler
and one controller manager, without leader election. Secrets are not encrypted at rest, and there is no audit log.

Sources of the settings, in the repositories kubernetes/website and kubernetes/kubernetes:

[1] "Operating etcd clusters for Kubernetes", docs/tasks/administer-cluster/configure-upgrade-etcd
[2] "Considerations for large clusters", docs/setup/best-practices/cluster-large
[3] "Scheduler Performance Tuning", docs/concepts/scheduling-eviction/scheduler-perf-tuning
[4] "Pod Topology Spread Constraints", docs/concepts/scheduling-eviction/topology-spread-constraints
[5] test/integration/scheduler_perf/util.go, the scheduler's own benchmark
[6] cluster/gce/gci/configure-kubeapiserver.sh, which sizes the API server by the number of nodes
"""

import asyncio
import json
import ssl
import subprocess
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import aiohttp
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from lib.pki.certificates import CertificateMaker
from lib.vm.vm_image import Recipe, unpacked
from peers_interface import (
    NODE_CPUS,
    NODE_MEMORY_MIB,
    PROGRAMS,
    REPLICA_MEMORY_MIB,
    REPLICA_MILLICPUS,
    SERVERS,
    ControlPlane,
)

ETCD = Recipe("trixie", "amd64", packages=("etcd-server",))
"""The etcd of conda-forge and that of Debian 12 are older than [1] recommends."""

CLIENT_QPS = 5000
"""The rate limit and burst of [5]. The defaults are 20 a second for the controller manager and 50 for the scheduler."""

LEASE_RENEWAL_SECONDS = 10
"""A kubelet's heartbeat period."""

API = "https://127.0.0.1:6443"
PODS = "/api/v1/namespaces/default/pods"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
PROTOBUF = "application/vnd.kubernetes.protobuf"
ADDED_EVENT = b"\x0a\x05ADDED"
"""The start of a WatchEvent in protobuf whose first field, `type`, is ADDED."""


class Kubernetes(ControlPlane):
    name = "kubernetes"
    packages = ("kubernetes-server=1.34.3",)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        # All programs share one certificate. Its organization is the group that neither RBAC nor API Priority and
        # Fairness restricts.
        pki = CertificateMaker("system:masters").issue(directory / "pki", "bench", addresses=["127.0.0.1"])
        self._ca, self._certificate, self._key = (str(pki / name) for name in ("root-ca.crt", "node.crt", "node.key"))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._heartbeats: list[asyncio.Task[None]] = []
        self._session: aiohttp.ClientSession

    @classmethod
    def install(cls) -> bool:
        unpacked(ETCD)
        return super().install()

    async def start(self) -> None:
        context = ssl.create_default_context(cafile=self._ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13's default; the test CA has no key identifiers
        context.load_cert_chain(self._certificate, self._key)
        connector = aiohttp.TCPConnector(ssl=context, limit=16)
        self._session = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout())

        # Events go to an etcd of their own [2].
        state_url, events_url = await asyncio.gather(
            self._start_etcd("state", members=SERVERS, first_port=2380),
            self._start_etcd("events", members=1, first_port=2480),
        )
        self._start_api_server(state_url=state_url, events_url=events_url)
        await self._wait_until(lambda: self._is_ok("/readyz"))
        self._start_controllers()
        # Pods are refused until the controller manager has created this account.
        await self._wait_until(lambda: self._is_ok("/api/v1/namespaces/default/serviceaccounts/default"))

    async def add_nodes(self, count: int) -> None:
        for number in range(count):
            name = f"node-{number}"
            await self._call("POST", "/api/v1/nodes", node_manifest(name))
            lease = await self._call("POST", LEASES, lease_manifest(name))
            delay_seconds = LEASE_RENEWAL_SECONDS * number / count
            self._heartbeats.append(asyncio.create_task(self._renew_lease(lease, delay_seconds)))
        await self._wait_until(self._are_nodes_schedulable)

    async def place(self, name: str, replicas: int) -> None:
        selectors = {"labelSelector": f"app={name}", "fieldSelector": "spec.nodeName!="}
        version = (await self._call("GET", f"{PODS}?{urlencode(selectors)}"))["metadata"]["resourceVersion"]
        await self._call("POST", "/apis/apps/v1/namespaces/default/deployments", deployment_manifest(name, replicas))
        bound = 0
        try:
            async with aclosing(self._watch_pods(selectors, version)) as events:
                while bound < replicas:
                    if not (event := await anext(events)).startswith(ADDED_EVENT):
                        raise RuntimeError(f"a bound pod changed, or the watch failed: {event[:300]!r}")
                    bound += 1
        except asyncio.CancelledError:
            print(f"    {bound} of {replicas} pods were bound", flush=True)
            self._raise_failures()  # a crash is a failure, not a slow result
            raise

    def pids(self) -> list[int]:
        self._raise_failures()
        return [process.pid for process in self._processes.values()]

    async def _start_etcd(self, cluster: str, *, members: int, first_port: int) -> str:
        """Return the leader's client URL."""
        ports = {f"etcd-{cluster}-{number}": first_port + 2 * number for number in range(members)}
        client_urls = {name: f"https://127.0.0.1:{port}" for name, port in ports.items()}
        peer_urls = {name: f"https://127.0.0.1:{port + 1}" for name, port in ports.items()}
        tls = {"cert-file": self._certificate, "key-file": self._key, "trusted-ca-file": self._ca}
        tls["client-cert-auth"] = "true"
        for name in ports:
            flags = {
                "name": name,
                "data-dir": self.directory / name,
                "listen-client-urls": client_urls[name],
                "advertise-client-urls": client_urls[name],
                "listen-peer-urls": peer_urls[name],
                "initial-advertise-peer-urls": peer_urls[name],
                "initial-cluster": ",".join(f"{member}={url}" for member, url in peer_urls.items()),
                "log-level": "error",
                **tls,
                **{f"peer-{flag}": value for flag, value in tls.items()},
            }
            self._spawn(name, unpacked(ETCD) / "usr/bin/etcd", flags)

        async def leader_url() -> str:
            for url in client_urls.values():
                async with self._session.get(f"{url}/metrics") as response:
                    if "\netcd_server_is_leader 1\n" in await response.text():
                        return url
            return ""

        return await self._wait_until(leader_url)

    def _start_api_server(self, *, state_url: str, events_url: str) -> None:
        flags = {
            "etcd-servers": state_url,
            "etcd-servers-overrides": f"/events#{events_url}",
            "etcd-cafile": self._ca,
            "etcd-certfile": self._certificate,
            "etcd-keyfile": self._key,
            "client-ca-file": self._ca,
            "tls-cert-file": self._certificate,
            "tls-private-key-file": self._key,
            "authorization-mode": "Node,RBAC",
            "service-account-issuer": API,
            "service-account-key-file": self._certificate,
            "service-account-signing-key-file": self._key,
            "service-cluster-ip-range": "10.96.0.0/16",
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",  # an endpoint may not be a loopback address
            "max-requests-inflight": 3000,  # for the largest clusters [6]
            "max-mutating-requests-inflight": 1000,
            "profiling": "false",
        }
        self._spawn_component("kube-apiserver", flags)

    def _start_controllers(self) -> None:
        kubeconfig = self.directory / "kubeconfig.json"
        kubeconfig.write_text(
            json.dumps(kubeconfig_manifest(ca=self._ca, certificate=self._certificate, key=self._key))
        )
        scheduler_config = self.directory / "scheduler.json"
        scheduler_config.write_text(json.dumps(scheduler_manifest(kubeconfig)))
        flags = {
            "kubeconfig": kubeconfig,
            "kube-api-qps": CLIENT_QPS,
            "kube-api-burst": CLIENT_QPS,
            "kube-api-content-type": PROTOBUF,
            "leader-elect": "false",
            "flex-volume-plugin-dir": self.directory / "plugins",  # by default it creates one in /usr/libexec
            "secure-port": 0,
        }
        self._spawn_component("kube-controller-manager", flags)
        self._spawn_component("kube-scheduler", {"config": scheduler_config, "secure-port": 0})

    def _spawn_component(self, name: str, flags: Mapping[str, object]) -> None:
        self._spawn(name, PROGRAMS / self.name / "bin" / name, flags)

    def _spawn(self, name: str, program: Path, flags: Mapping[str, object]) -> None:
        command = [str(program), *(f"--{flag}={value}" for flag, value in flags.items())]
        with (self.directory / f"{name}.log").open("wb") as log:
            # An empty environment: proxy settings and ETCD_* variables must not reach the programs.
            self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log, cwd=self.directory, env={})

    async def _watch_pods(self, selectors: Mapping[str, str], version: str) -> AsyncGenerator[bytes, None]:
        """Yield the undecoded events after `version`. This one watch replaces those that real kubelets would have.

        It is cheap, because the API server encodes an event once for all watchers that use protobuf.
        """
        while True:  # the API server ends a watch that falls behind
            query, event = {"watch": "1", "resourceVersion": version, **selectors}, b""
            async with self._session.get(API + PODS, params=query, headers={"Accept": PROTOBUF}) as watch:
                watch.raise_for_status()
                with suppress(asyncio.IncompleteReadError):
                    while True:
                        length = int.from_bytes(await watch.content.readexactly(4))
                        yield (event := await watch.content.readexactly(length))
            version = resource_version(event) if event else version

    async def _renew_lease(self, lease: dict[str, Any], delay_seconds: float) -> None:
        await asyncio.sleep(delay_seconds)
        while True:
            lease["spec"]["renewTime"] = timestamp()
            lease = await self._call("PUT", f"{LEASES}/{lease['metadata']['name']}", lease)
            await asyncio.sleep(LEASE_RENEWAL_SECONDS)

    async def _are_nodes_schedulable(self) -> bool:
        """A new node has the taint `not-ready` until the controller manager has seen its status."""
        nodes = await self._call("GET", "/api/v1/nodes")
        return not any(node["spec"].get("taints") for node in nodes["items"])

    async def _is_ok(self, path: str) -> bool:
        async with self._session.get(API + path) as response:
            return response.ok

    async def _call(self, method: str, path: str, body: object = None) -> Any:
        async with self._session.request(method, API + path, json=body) as response:
            if not response.ok:
                raise RuntimeError(f"{method} {path} failed with status {response.status}: {await response.text()}")
            return await response.json()

    async def _wait_until(self, probe: Callable[[], Awaitable[Any]]) -> Any:
        """Return the probe's first true result. The deadline is that of peers.py."""
        while True:
            self._raise_failures()
            with suppress(aiohttp.ClientConnectionError):  # the server does not listen yet
                if result := await probe():
                    return result
            await asyncio.sleep(0.2)

    def _raise_failures(self) -> None:
        for name, process in self._processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"{name} exited with status {process.returncode}; see its log")
        for heartbeat in self._heartbeats:
            if heartbeat.done():
                heartbeat.result()


def resource_version(event: bytes) -> str:
    def field(message: bytes, number: int) -> bytes:
        return next(item.data for item in UnknownFieldSet(Empty.FromString(message)) if item.field_number == number)

    envelope = field(field(event, 2), 1).removeprefix(b"k8s\0")  # WatchEvent.object, RawExtension.raw
    return field(field(field(envelope, 2), 1), 6).decode()  # Unknown.raw, Pod.metadata, ObjectMeta.resourceVersion


def kubeconfig_manifest(*, ca: str, certificate: str, key: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "bench", "cluster": {"server": API, "certificate-authority": ca}}],
        "users": [{"name": "bench", "user": {"client-certificate": certificate, "client-key": key}}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
        "current-context": "bench",
    }


def scheduler_manifest(kubeconfig: Path) -> dict[str, Any]:
    connection = {"kubeconfig": str(kubeconfig), "qps": CLIENT_QPS, "burst": CLIENT_QPS, "contentType": PROTOBUF}
    # The default constraints count all of a Deployment's pods for each new one; [4] shows how to turn them off.
    # Scoring by free resources spreads these pods evenly too.
    spreading = {"name": "PodTopologySpread", "args": {"defaultingType": "List", "defaultConstraints": []}}
    return {
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "kind": "KubeSchedulerConfiguration",
        "clientConnection": connection,
        "leaderElection": {"leaderElect": False},
        "percentageOfNodesToScore": 10,  # the lowest that [3] advises; at least 100 nodes are always scored
        "profiles": [{"schedulerName": "default-scheduler", "pluginConfig": [spreading]}],
    }


def node_manifest(name: str) -> dict[str, Any]:
    pods = NODE_CPUS * 1000 // REPLICA_MILLICPUS
    resources = {"cpu": str(NODE_CPUS), "memory": f"{NODE_MEMORY_MIB}Mi", "pods": str(pods)}
    ready = {"type": "Ready", "status": "True", "lastHeartbeatTime": timestamp()}
    return {
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {"capacity": resources, "allocatable": resources, "conditions": [ready]},
    }


def lease_manifest(node: str) -> dict[str, Any]:
    spec = {"holderIdentity": node, "leaseDurationSeconds": 4 * LEASE_RENEWAL_SECONDS, "renewTime": timestamp()}
    return {"metadata": {"name": node}, "spec": spec}


def deployment_manifest(name: str, replicas: int) -> dict[str, Any]:
    requests = {"cpu": f"{REPLICA_MILLICPUS}m", "memory": f"{REPLICA_MEMORY_MIB}Mi"}
    container = {"name": "app", "image": "registry.invalid/app:1", "resources": {"requests": requests}}
    # The token's volume would make every pod larger, and the other sides have nothing like it.
    pod = {"containers": [container], "automountServiceAccountToken": False}
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": pod}
    return {
        "metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    }


def timestamp() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


CONTROL_PLANE = Kubernetes
