"""Nomad's side of peers.py: servers with Raft on disk and mutual TLS, simulated nodes, and real clients.

A path in a comment names a page below https://developer.hashicorp.com/nomad/docs/.
"""

import asyncio
import json
import os
import signal
import ssl
import subprocess
from pathlib import Path
from typing import Any, ClassVar

import aiohttp
from peers_interface import (
    PROGRAMS,
    REPLICA_MEMORY_MIB,
    REPLICA_MILLICPUS,
    SERVERS,
    SLEEP,
    ControlPlane,
    RealCluster,
    nomad_cgroup,
    poll_until,
)
from peers_nomad_node import CORE_MHZ, RPC_PORT, SimulatedNode

from pyswarm.deploy.lab.cgroups import hierarchies, set_lab_cpu_weight
from pyswarm.deploy.lab.process import only_child

NOMAD = str(PROGRAMS / "nomad/bin/nomad")
HTTP_PORT = 4646

# configuration/server#client-heartbeats. Nomad stretches each period by a random factor of 1 to 2, so its mean is about
# pyswarm's 0.5 s. The grace is the shortest that outlasts an interruption of 3 s and TCP's retransmission.
TUNED_HEARTBEATS = {"min_heartbeat_ttl": "350ms", "max_heartbeats_per_second": 300, "heartbeat_grace": "3500ms"}

SERVER = {
    "enabled": True,
    # configuration/server: less work for each write, without a loss of durability. `num_schedulers` is one for each
    # core by default, which is its maximum.
    "raft_boltdb": {"no_freelist_sync": True},
    "enable_event_broker": False,
}

CLIENT = {
    "enabled": True,
    "network_interface": "lo",
    "cpu_total_compute": 100 * CORE_MHZ,
    "gc_max_allocs": 10_000,  # configuration/client: above 50 by default, new allocations trigger garbage collection
    # configuration/client#chroot_env-parameters: the default would link most of /usr into each task.
    "chroot_env": {SLEEP[0]: SLEEP[0]},
    "options": {
        # The `env_` fingerprinters would ask the clouds' metadata addresses.
        "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault",
        "driver.allowlist": "exec",
    },
}


class Agents:
    """The Nomad processes of one cluster, and the HTTP API of its leader."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._environment = {"PATH": os.defpath, "HOME": str(directory), "TMPDIR": str(directory)}
        self._environment["CHECKPOINT_DISABLE"] = "1"
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        for arguments in (["ca", "create"], *(["cert", "create", role] for role in ("-server", "-client", "-cli"))):
            command = [NOMAD, "tls", *arguments]
            subprocess.run(command, cwd=directory, env=self._environment, check=True, capture_output=True)
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=self.tls_context("cli")))
        self._leader = "127.0.1.1"

    def tls_context(self, role: str) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._directory / "nomad-agent-ca.pem")
        context.load_cert_chain(*(self._directory / f"global-{role}-nomad{suffix}.pem" for suffix in ("", "-key")))
        return context

    async def start_servers(self, count: int, heartbeats: dict[str, Any]) -> None:
        async def have_leader() -> bool:
            if any(server.poll() is not None for server in self.servers.values()):
                raise RuntimeError("a server of Nomad has exited")
            try:
                self._leader = (await self.request("GET", "status/leader")).partition(":")[0] or self._leader
                keys = await self.request("GET", "operator/keyring/keys")  # nodes cannot register without a key
                return bool(keys) and len(await self.request("GET", "status/peers")) == count
            except (aiohttp.ClientConnectionError, NomadError):
                return False

        join = {"bootstrap_expect": count, "server_join": {"retry_join": [self._leader], "retry_interval": "200ms"}}
        for number in range(1, count + 1):
            address = f"127.0.1.{number}"
            self.servers[address] = self.spawn(f"s{number}", address, "server", SERVER | join | heartbeats)
        await poll_until(have_leader)

    def spawn(self, name: str, address: str, role: str, settings: dict[str, Any]) -> subprocess.Popen[bytes]:
        """Start an agent. A client gets a PID namespace, so that its tasks can be killed with it."""
        config = {
            "name": name,
            "data_dir": str(self._directory / name),
            "bind_addr": address,
            "advertise": dict.fromkeys(("http", "rpc", "serf"), address),
            "log_level": "warn",
            "disable_update_check": True,
            "disable_anonymous_signature": True,
            "consul": dict.fromkeys(("auto_advertise", "server_auto_join", "client_auto_join"), False),
            "vault": {"enabled": False},
            "limits": {"rpc_max_conns_per_client": 0},  # all simulated nodes have one address
            "tls": dict.fromkeys(("http", "rpc", "verify_server_hostname", "verify_https_client"), True)
            | {"ca_file": "nomad-agent-ca.pem"}
            | {"cert_file": f"global-{role}-nomad.pem", "key_file": f"global-{role}-nomad-key.pem"},
            role: settings,
        }
        (self._directory / f"{name}.json").write_text(json.dumps(config))
        isolate = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"] if role == "client" else []
        with (self._directory / f"{name}.log").open("ab") as log:
            command = [*isolate, NOMAD, "agent", "-config", f"{name}.json"]
            return subprocess.Popen(command, cwd=self._directory, env=self._environment, stdout=log, stderr=log)

    async def request(self, method: str, path: str, body: object = None) -> Any:
        url = f"https://{self._leader}:{HTTP_PORT}/v1/{path}"
        async with self._session.request(method, url, json=body, server_hostname="server.global.nomad") as response:
            if not response.ok:
                raise NomadError(f"{method} {path}: {response.status} {await response.text()}")
            return await response.json()

    async def submit(self, name: str, replicas: int, awaited_state: str) -> None:
        """Register a job, and follow its summary with blocking queries until all replicas are in that state."""
        await self.request("POST", "jobs", {"Job": job(name, replicas)})
        await self.wait_for_summary(name, awaited_state, replicas)

    async def wait_for_summary(self, name: str, state: str, count: int) -> None:
        index = 0
        while True:
            summary = await self.request("GET", f"job/{name}/summary?index={index}")
            counts, index = summary["Summary"]["app"], summary["ModifyIndex"]
            if counts[state] == count:
                return
            if counts["Queued"] or counts["Failed"]:
                evaluations = await self.request("GET", f"job/{name}/evaluations")
                raise NomadError(f"job {name} has {counts}: {[each['FailedTGAllocs'] for each in evaluations]}")

    async def wait_for_nodes(self, count: int) -> None:
        async def are_ready() -> bool:
            return sum(node["Status"] == "ready" for node in await self.request("GET", "nodes")) == count

        await poll_until(are_ready)


class NomadError(RuntimeError):
    """Nomad's HTTP API refused a request, or a job cannot run."""


def job(name: str, replicas: int) -> dict[str, Any]:
    """Without `spread`, which makes the scheduler score more nodes: job-specification/spread#scheduling-performance."""
    task = {
        "Name": "app",
        "Driver": "exec",
        "Config": {"command": SLEEP[0], "args": SLEEP[1:]},
        "Resources": {"CPU": REPLICA_MILLICPUS * CORE_MHZ // 1000, "MemoryMB": REPLICA_MEMORY_MIB},
        "KillTimeout": 10_000_000,  # in ns: as the first process of its namespace, `sleep` ignores SIGINT
        "LogConfig": {"Disabled": True, "MaxFiles": 1, "MaxFileSizeMB": 1},  # saves a process for each task
    }
    group = {"Name": "app", "Count": replicas, "Tasks": [task], "EphemeralDisk": {"SizeMB": 10}}
    # job-specification/update: with `max_parallel = 0`, Nomad tracks no deployment.
    return {"ID": name, "Type": "service", "TaskGroups": [group | {"Update": {"MaxParallel": 0}}]}


class NomadControlPlane(ControlPlane):
    name = "nomad"
    packages = ("nomad=1.11.3",)
    heartbeats: ClassVar[dict[str, Any]] = {}

    async def start(self) -> None:
        self._agents = Agents(self.directory)
        await self._agents.start_servers(SERVERS, self.heartbeats)

    async def add_nodes(self, count: int) -> None:
        servers, context = list(self._agents.servers), self._agents.tls_context("client")
        self._nodes: list[asyncio.Task[None]] = []
        for number in range(count):  # one at a time, because a server allows 5 s for a handshake
            node = SimulatedNode(f"node-{number}")
            await node.register(servers[number % SERVERS], context)
            self._nodes.append(asyncio.create_task(node.send_heartbeats()))
        await self._agents.wait_for_nodes(count)

    async def place(self, name: str, replicas: int) -> None:
        await self._agents.submit(name, replicas, "Starting")

    def pids(self) -> list[int]:
        for node in self._nodes:
            if node.done():
                node.result()  # no figure counts after a node has failed
        return [server.pid for server in self._agents.servers.values()]


class NomadCluster(RealCluster):
    """Uses the exec driver, the lightest that isolates: a chroot, cgroups, and PID and IPC namespaces."""

    heartbeats: ClassVar[dict[str, Any]] = {}

    async def start(self, workers: int) -> None:
        confine_cgroups(nomad_cgroup(self.directory))
        self._agents = Agents(self.directory)
        self._clients: dict[str, subprocess.Popen[bytes]] = {}
        await self._agents.start_servers(1, self.heartbeats)
        for number in range(1, workers + 1):
            self._spawn_client(f"w{number}")
        await self._agents.wait_for_nodes(workers)

    def _spawn_client(self, worker: str) -> None:
        servers = {"servers": [f"{address}:{RPC_PORT}" for address in self._agents.servers]}
        self._clients[worker] = self._agents.spawn(worker, f"127.0.2.{worker[1:]}", "client", CLIENT | servers)

    async def run(self, name: str, replicas: int) -> None:
        await self._agents.submit(name, replicas, "Running")

    async def remove(self, name: str) -> None:
        await self._agents.request("DELETE", f"job/{name}")
        await self._agents.wait_for_summary(name, "Running", 0)

    async def running_tasks(self, name: str) -> dict[str, str]:
        return {
            allocation["ID"]: allocation["NodeName"]
            for allocation in await self._agents.request("GET", f"job/{name}/allocations")
            if (allocation["ClientStatus"], allocation["DesiredStatus"]) == ("running", "run")
        }

    def signal_agent(self, worker: str, signal_name: str) -> None:
        os.kill(only_child(self._clients[worker].pid), signal.Signals[f"SIG{signal_name}"])

    def power_off(self, worker: str) -> None:
        self.signal_agent(worker, "KILL")
        self._clients[worker].wait()

    async def power_on(self, worker: str) -> None:
        self._spawn_client(worker)
        await self._agents.wait_for_nodes(len(self._clients))


def confine_cgroups(name: str) -> None:
    """Make the cgroup `name` the root in this mount namespace: a client's cgroups have fixed paths below the root."""
    set_lab_cpu_weight(name)
    for root in hierarchies():
        (root / name).mkdir(exist_ok=True)
        for file in ("cpuset.cpus", "cpuset.mems"):
            if (root / file).exists():
                (root / name / file).write_text((root / file).read_text())
        subprocess.run(["mount", "--bind", root / name, root], check=True)


class TunedNomadControlPlane(NomadControlPlane):
    heartbeats = TUNED_HEARTBEATS


class TunedNomadCluster(NomadCluster):
    heartbeats = TUNED_HEARTBEATS


CONTROL_PLANE, REAL_CLUSTER = NomadControlPlane, NomadCluster
CONTROL_PLANE_TUNED, REAL_CLUSTER_TUNED = TunedNomadControlPlane, TunedNomadCluster
