"""Lab hosts that are booted and belong to no cluster yet."""

from collections.abc import Iterator
from contextlib import contextmanager

from lib.labs.startup import new_lab

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost


@contextmanager
def bare_lab(*, managers: int = 1, workers: int = 1) -> Iterator[Lab]:
    """Yield a lab on each of whose hosts pyswarmd answers."""
    with new_lab(managers=managers, workers=workers) as lab:
        lab.start_network()
        for name in lab.hosts:
            lab.boot(name)
        lab.wait_for_supervisors()
        yield lab


@contextmanager
def firewall(host: LabHost, rule: str, *, policy: str = "accept", hook: str = "input") -> Iterator[None]:
    """Apply one firewall rule in the host's namespace for the duration of the block."""
    chain = f"chain c {{ type filter hook {hook} priority 0; policy {policy}; {rule}\n }}"
    host.run("nft", "-f", "-", input=f"table inet wall {{ {chain}\n }}\n")
    try:
        yield
    finally:
        host.run("nft", "delete", "table", "inet", "wall")
