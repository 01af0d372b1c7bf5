"""The names, roles and addresses of a lab's hosts. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass

PREFIX_LENGTH = 16
GATEWAY = "10.77.0.1"
LAB_RANGE = "10.72.0.0/13"
"""Holds the addresses of the hosts, of the uplink and of `ADDRESS_POOL`. No packet for it leaves the lab."""
ADDRESS_POOL = "10.72.0.0/14"
"""For the cluster's networks. Behind an uplink, the default pool would hide the LANs and VPCs that begin with 10.0."""
REGISTRY_PORT = 5000
REGISTRY = f"registry:{REGISTRY_PORT}"
"""The registry's address as every host of a lab uses it; each host's /etc/hosts resolves the name."""
ACME_DIRECTORY = f"https://{GATEWAY}:14000/dir"
"""Replaces the public ACME server. The lab starts nothing there, since `.test` names use the local CA."""

REBOOT_CONFIG = 'reboot.command = ["sh", "-c", "kill -USR1 1"]\n'
"""Asks the host's own init process to reboot it. The machine's `reboot` would take the whole lab down."""

MANAGERS_MAX = 9
WORKERS_MAX = 200


@dataclass(frozen=True)
class HostPlan:
    name: str
    address: str
    is_manager: bool


@dataclass(frozen=True)
class LabPlan:
    """`m1` … are managers, `w1` … workers; `m1` initialises the cluster."""

    name: str
    hosts: tuple[HostPlan, ...]

    @classmethod
    def of(cls, name: str, *, managers: int, workers: int) -> "LabPlan":
        """Return the plan of a lab; raises ValueError with the allowed numbers."""
        if not name.isalnum() or len(name) > 12:
            raise ValueError(f"a lab name must have 1 to 12 letters or digits, not {name!r}")
        if not 1 <= managers <= MANAGERS_MAX:
            raise ValueError(f"a lab must have 1 to {MANAGERS_MAX} managers, not {managers}")
        if not 0 <= workers <= WORKERS_MAX:
            raise ValueError(f"a lab must have 0 to {WORKERS_MAX} workers, not {workers}")
        return cls.of_hosts(name, [*(f"m{n + 1}" for n in range(managers)), *(f"w{n + 1}" for n in range(workers))])

    @classmethod
    def of_hosts(cls, name: str, hosts: Iterable[str]) -> "LabPlan":
        """Return the plan of a lab with these hosts, whose numbers may have gaps."""
        ordered = sorted((host[0], int(host[1:])) for host in hosts)
        return cls(name, tuple(HostPlan(f"{k}{n}", f"10.77.{1 if k == 'm' else 2}.{n}", k == "m") for k, n in ordered))

    def free_host_name(self, *, is_manager: bool) -> str:
        """Return the first unused name. Raises ValueError if the lab has as many such hosts as it may."""
        role, letter, most = ("managers", "m", MANAGERS_MAX) if is_manager else ("workers", "w", WORKERS_MAX)
        used = {host.name for host in self.hosts}
        for number in range(1, most + 1):
            if f"{letter}{number}" not in used:
                return f"{letter}{number}"
        raise ValueError(f"a lab can have at most {most} {role}; remove one first")

    def hosts_file(self) -> str:
        """Return the /etc/hosts that every host of the lab sees."""
        lines = ["127.0.0.1 localhost", f"{GATEWAY} registry"]
        lines += [f"{host.address} {host.name}" for host in self.hosts]
        return "\n".join(lines) + "\n"


def config_toml(plan: LabPlan, host: HostPlan) -> str:
    """Return the node's `config.toml`: plain HTTP for the lab's registry, and separate cgroups for each host."""
    return f'insecure-registries = ["{REGISTRY}"]\ncgroup-parent = "{cgroup_parent(plan.name, host.name)}"\n'


def cgroup_parent(lab: str, host: str) -> str:
    return f"pyswarm-lab/{lab}/{host}"
