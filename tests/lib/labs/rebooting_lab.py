"""A lab whose hosts restart for `pyswarm node reboot`."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab


@contextmanager
def rebooting_lab(*, managers: int, workers: int, script: Path | None = None) -> Iterator[Cluster]:
    """With `script`, w1 runs that instead of the lab's reboot command."""
    with new_lab(managers=managers, workers=workers) as lab:
        for host in lab.hosts.values():
            host.can_reboot = True
        if script is not None:
            lab.host("w1").can_reboot = False
            lab.host("w1").extra_config = f'reboot.command = ["sh", "{script}"]\n'
        lab.start_network()
        lab.form_cluster()
        yield Cluster(lab)
