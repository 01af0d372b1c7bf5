"""Lab hosts that are booted and belong to no cluster yet."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost


@contextmanager
def bare_lab(prefix: str, directory: Path) -> Iterator[Lab]:
    """Yield `m1` and `w1`, whose pyswarmd answers."""
    lab = Lab.create(f"{prefix}{os.getpid():x}", managers=1, workers=1, labs=directory)
    try:
        lab.start_network()
        hosts = [lab.boot(name) for name in lab.hosts]
        lab.wait_until(
            lambda: all(host.run("pyswarm", "info", check=False).returncode == 0 for host in hosts),
            "pyswarmd",
            timeout_seconds=60,
        )
        yield lab
    finally:
        lab.down()


@contextmanager
def firewall(host: LabHost, rule: str, *, policy: str = "accept", hook: str = "input") -> Iterator[None]:
    """Apply one firewall rule in the host's namespace for the duration of the block."""
    chain = f"chain c {{ type filter hook {hook} priority 0; policy {policy}; {rule}\n }}"
    host.run("nft", "-f", "-", input=f"table inet wall {{ {chain}\n }}\n")
    try:
        yield
    finally:
        host.run("nft", "delete", "table", "inet", "wall")
