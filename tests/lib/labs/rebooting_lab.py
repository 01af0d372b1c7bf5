"""A lab whose hosts restart for `pyswarm node reboot`."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.labs import release
from lib.labs.cluster import Cluster

from pyswarm.deploy.lab.lab import Lab


@contextmanager
def rebooting_lab(
    directory: Path, *, managers: int, workers: int, script: Path | None = None, version: Path | None = None
) -> Iterator[Cluster]:
    """With `script`, w1 runs that instead of the lab's reboot command. `version` is one of release.py."""
    lab = Lab.create(f"b{os.getpid():x}", managers=managers, workers=workers, labs=directory)
    try:
        for host in lab.hosts.values():
            host.can_reboot = True
            if version is not None:
                release.install(version, host)
        if script is not None:
            lab.host("w1").can_reboot = False
            lab.host("w1").extra_config = f'reboot.command = ["sh", "{script}"]\n'
        lab.start_network()
        lab.form_cluster()
        yield Cluster(lab)
    finally:
        lab.down()
