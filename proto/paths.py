"""The paths of a node's files and sockets, and the ports that it uses (defined in ports.py).

Everything is under one root directory (`--root`, `PYSWARM_ROOT`, default `/`), so that several nodes can run on one
machine, each in its own network namespace.

    <root>/etc/pyswarm/config.toml              the administrator's settings of this node
    <root>/etc/pyswarm/registries.json          its registry logins, in the format of Docker's config.json
    <root>/var/lib/pyswarm/node.json            this node's identity and role (written by pyswarmd)
    <root>/var/lib/pyswarm/settings.json        the settings in effect
    <root>/var/lib/pyswarm/certificates/        root-ca.crt node.crt node.key: the agent's TLS credentials
    <root>/var/lib/pyswarm/manager/             encrypted journal and snapshots, the manager's keys and certificate
    <root>/var/lib/pyswarm/worker/              the agent's journal
    <root>/var/lib/pyswarm/local/               standalone containers and node-local networks
    <root>/var/lib/pyswarm/runtime/             content store, layers, containers, volumes; a link to `data-root`
    <root>/var/lib/pyswarm/code/                the copy of pyswarm's files from which the daemons run
    <root>/var/log/pyswarm/<daemon>.log
    <root>/run/pyswarm/{pyswarmd,manager,worker,runtime,docker}.sock
"""

import os
from dataclasses import dataclass
from pathlib import Path

from pyswarm.proto.ports import API_PORT as API_PORT
from pyswarm.proto.ports import BOOTSTRAP_PORT as BOOTSTRAP_PORT
from pyswarm.proto.ports import LAYERS_PORT as LAYERS_PORT
from pyswarm.proto.ports import PORTS as PORTS
from pyswarm.proto.ports import RAFT_PORT as RAFT_PORT

POOL_FILE = "pool.img"
"""The pool of cluster volumes, in the runtime's directory."""
DEVICES_DIRECTORY = "devices"
"""Beside it: the volumes with a synchronous standby."""


@dataclass(frozen=True)
class NodePaths:
    root: Path

    @classmethod
    def from_environment(cls, root: str | None = None) -> "NodePaths":
        return cls(Path(root or os.environ.get("PYSWARM_ROOT") or "/"))

    @property
    def config_file(self) -> Path:
        return self.root / "etc/pyswarm/config.toml"

    @property
    def settings_in_force(self) -> Path:
        """The `config.toml` settings that the daemons were last started with."""
        return self.state / "settings.json"

    @property
    def registry_logins(self) -> Path:
        return self.root / "etc/pyswarm/registries.json"

    @property
    def registry_certificates(self) -> tuple[Path, ...]:
        """Directories with a subdirectory per registry: pyswarm's own, and Docker's for existing certificates."""
        return self.root / "etc/pyswarm/certs.d", self.root / "etc/docker/certs.d"

    @property
    def state(self) -> Path:
        return self.root / "var/lib/pyswarm"

    @property
    def node_file(self) -> Path:
        return self.state / "node.json"

    @property
    def code(self) -> Path:
        return self.state / "code"

    @property
    def certificates(self) -> Path:
        return self.state / "certificates"

    @property
    def manager(self) -> Path:
        return self.state / "manager"

    @property
    def worker(self) -> Path:
        return self.state / "worker"

    @property
    def kept_volumes_file(self) -> Path:
        """The volumes that hold service data (node/kept_volumes.py)."""
        return self.worker / "volumes.json"

    @property
    def former_volumes_file(self) -> Path:
        """The volumes that held service data when the node left a cluster (node/kept_volumes.py)."""
        return self.runtime / "former-service-volumes.json"

    @property
    def required_volumes_file(self) -> Path:
        """The volumes that the managers require on this node (node/required_volumes.py)."""
        return self.worker / "required-volumes.json"

    @property
    def stop_order_file(self) -> Path:
        """Which services depend on which, for a machine shutdown. It exists only while a task has dependencies."""
        return self.worker / "stop-order.json"

    @property
    def kept_images_file(self) -> Path:
        """Which images the node must keep, and why (node/kept_images.py)."""
        return self.worker / "images.json"

    @property
    def network_file(self) -> Path:
        """The addresses of tasks. It exists as long as the worker may have network resources to remove."""
        return self.worker / "network.json"

    @property
    def network_views_file(self) -> Path:
        """The last network state received from the managers, used while none is reachable."""
        return self.worker / "networks.log"

    @property
    def floating_address_file(self) -> Path:
        """The peers of the floating address, while this node is one of them."""
        return self.worker / "floating.json"

    @property
    def local(self) -> Path:
        """Standalone containers and node-local networks. Outside `worker`, which `leave` deletes."""
        return self.state / "local"

    @property
    def runtime(self) -> Path:
        return self.state / "runtime"

    @property
    def data_root(self) -> Path:
        """Where `runtime` is stored: the target of the link, if it is one (node/data_root.py)."""
        try:
            return self.state / self.runtime.readlink()
        except OSError:
            return self.runtime

    @property
    def data_root_mark(self) -> Path:
        """Exists if `runtime` is a link because of the setting `data-root`."""
        return self.state / "data-root-is-set"

    @property
    def containers(self) -> Path:
        return self.runtime / "containers"

    @property
    def log_archive(self) -> Path:
        """The logs of removed tasks (agent_runtime/container/logs/archive.py)."""
        return self.runtime / "log-archive"

    @property
    def kept_files(self) -> Path:
        """Exists once the node has kept any files (agent_runtime/volume/kept)."""
        return self.runtime / "kept-files"

    @property
    def volumes(self) -> Path:
        return self.runtime / "volumes"

    @property
    def task_volumes(self) -> Path:
        """Managed by the agent, but stored with the containers, on the disk that `data-root` names."""
        return self.runtime / "task-volumes"

    @property
    def logs(self) -> Path:
        return self.root / "var/log/pyswarm"

    @property
    def run(self) -> Path:
        return self.root / "run/pyswarm"

    def pid_file(self, daemon: str) -> Path:
        return self.run / f"{daemon}.pid"

    @property
    def boot_mark(self) -> Path:
        """Exists if a worker has run since the machine booted."""
        return self.run / "worker.boot"

    @property
    def delegated_cgroup_file(self) -> Path:
        """Written by `pyswarm-cgroup.service`: the cgroup that systemd delegates for containers."""
        return self.run / "cgroup"

    @property
    def overlay_namespace(self) -> Path:
        """The network namespace in which the node routes for all its overlay networks, while it has any."""
        return self.run / "overlay"

    @property
    def local_networks(self) -> Path:
        """A file for each network of this node."""
        return self.local / "networks"

    @property
    def own_networks(self) -> Path:
        """The network resources of each running standalone container."""
        return self.run / "own-networks"

    @property
    def names_file(self) -> Path:
        """The DNS records that `pyswarm-names` serves; the worker writes them."""
        return self.run / "names.log"

    @property
    def names_socket(self) -> Path:
        """The socket through which `pyswarm-names` passes its listening sockets to a new pyswarmd."""
        return self.run / "names.sock"

    @property
    def supervisor_lock(self) -> Path:
        return self.run / "pyswarmd.lock"

    @property
    def supervisor_socket(self) -> Path:
        return self.run / "pyswarmd.sock"

    @property
    def manager_socket(self) -> Path:
        return self.run / "manager.sock"

    @property
    def worker_socket(self) -> Path:
        return self.run / "worker.sock"

    @property
    def docker_socket(self) -> Path:
        """The Docker Engine API's socket. pyswarmd holds it open, so that the file survives a restart of the API."""
        return self.run / "docker.sock"

    @property
    def engine_handover_socket(self) -> Path:
        """The socket through which `pyswarm-engine` passes its listening sockets to a new pyswarmd."""
        return self.run / "engine.sock"

    @property
    def runtime_socket(self) -> Path:
        return self.run / "runtime.sock"
