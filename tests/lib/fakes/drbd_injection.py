"""Give a lab host's daemons the fake DRBD, a WireGuard key, and a tunnel that does nothing.

sync_lab.py installs this file as the hosts' `sitecustomize`. It changes each module as soon as that has been imported.
"""

import os
import sys
from collections.abc import Callable, Collection, Sequence
from functools import partialmethod
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import Any

SERVER_VARIABLE, TESTS_VARIABLE = "FAKE_DRBD_SERVER", "FAKE_DRBD_TESTS"


class NoTunnel:
    def __init__(self, paths: object, port: int) -> None:
        """The fake's replication does not use the network."""

    async def open(self, job: object) -> None:
        """There is nothing to open."""

    async def keep_only(self, device_ids: Collection[str]) -> None:
        """There is nothing to close."""


def _replace_drbd(module: Any) -> None:
    sys.path.append(os.environ[TESTS_VARIABLE])
    fake = import_module("lib.fakes.drbd_client").FakeDrbd
    # A class, since it also appears in annotations.
    initialize = partialmethod(fake.__init__, server=Path(os.environ[SERVER_VARIABLE]), host=os.uname().nodename)
    module.Drbd = type("Drbd", (fake,), {"__init__": initialize})


def _claim_wireguard(module: Any) -> None:
    """Only for replication. The paths between nodes are real, so they are encrypted only if the kernel can do it."""
    test_kernel = module._test_kernel

    def with_wireguard(*arguments: object) -> Any:
        missing = test_kernel(*arguments)
        if missing.wireguard and "encrypted_mesh" in missing._fields:  # earlier releases lack the field
            missing = missing._replace(encrypted_mesh=missing.wireguard)
        return missing._replace(wireguard="")

    module._test_kernel = with_wireguard


_CHANGES: dict[str, Callable[[Any], None]] = {
    "pyswarm.agent_runtime.pool.devices.drbd": _replace_drbd,
    "pyswarm.common.node.probes.drbd_support": lambda module: setattr(module, "sync_volume_refusal", lambda: ""),
    "pyswarm.worker.network.node.describe": _claim_wireguard,
    "pyswarm.worker.network.datapath.describe": _claim_wireguard,  # in earlier releases
    "pyswarm.worker.volumes.sync.tunnel": lambda module: setattr(module, "SyncTunnel", NoTunnel),
}


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if name not in _CHANGES or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def execute_and_change(module: Any) -> None:
            execute(module)
            _CHANGES[name](module)

        loader.exec_module = execute_and_change
        return spec


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, _Finder())
