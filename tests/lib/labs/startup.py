"""Start a lab for a test, and take it down afterwards.

Examples:

    with formed_lab(managers=1, workers=2) as lab:      # a running cluster
        ...
    with new_lab(managers=1, workers=0) as lab:         # nothing runs yet, so the hosts can be configured
        lab.host("m1").extra_config = "..."
        lab.start_network()
        lab.form_cluster()
"""

import itertools
import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from lib.images.awkward_registry import AwkwardRegistry
from lib.labs import release

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.process import ProcessHandle
from pyswarm.deploy.lab.registry import start_registry
from pyswarm.deploy.lab.topology import GATEWAY, REGISTRY_PORT, LabPlan
from pyswarm.worker.kernel import namespaces

_numbers = itertools.count()


@contextmanager
def formed_lab(*, managers: int, workers: int, version: Path | None = None, labs: Path | None = None) -> Iterator[Lab]:
    """Yield a lab whose hosts have formed a cluster. `version` is one of release.py, by default this checkout."""
    with new_lab(managers=managers, workers=workers, labs=labs) as lab:
        if version is not None:
            for host in lab.hosts.values():
                release.install(version, host)
        lab.start_network()
        lab.form_cluster()
        yield lab


@contextmanager
def new_lab(*, managers: int, workers: int, labs: Path | None = None) -> Iterator[Lab]:
    """Yield a lab of which nothing runs yet. Its folder is in `labs`, by default in a new temporary directory."""
    with ExitStack() as stack:
        if labs is None:
            # Not pytest's directory: a unix socket's path has at most 107 characters.
            labs = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="l")))
        # Its cgroups are named after it, and harness/ownership.py finds their test run by the pid.
        # `pyswarm.start_lab` counts its own labs, whose names begin with a t.
        lab = _LabWithAwkwardRegistry.create(
            f"e{os.getpid():x}n{next(_numbers)}", managers=managers, workers=workers, labs=labs
        )
        stack.callback(lab.down)
        yield lab


def lab_registry(lab: Lab) -> AwkwardRegistry:
    """Return the controls of the registry that the lab's hosts see."""
    return AwkwardRegistry(lab.directory / "registry")


class _LabWithAwkwardRegistry(Lab):
    """Hosts reach the registry through the proxy. Fixtures push to it directly, on the switch's loopback."""

    def __init__(self, plan: LabPlan, directory: Path) -> None:
        super().__init__(plan, directory)
        self._proxy = ExitStack()

    def _start_registry(self) -> ProcessHandle:
        assert self.switch.process is not None
        self._proxy.close()
        self.registry = start_registry(self.directory / "registry", self.switch, "127.0.0.1")
        namespace, upstream = self.switch.process.network_namespace, f"http://127.0.0.1:{REGISTRY_PORT}"
        listener = namespaces.visit(namespace, lambda: socket.create_server((GATEWAY, REGISTRY_PORT)))
        proxy = lab_registry(self).running(listener, upstream, self.registry.pid, *self.switch.command())
        self._proxy.enter_context(proxy)
        return self.registry

    def down(self) -> None:
        self._proxy.close()
        super().down()
