"""Populate volumes, and be killed one step later each time.

    python -m lib.volumes.killed_population KIND VOLUMES FOLDER

Reads a volume's name from each line, and prints the exit code of the child that populated it. pytest's own process
cannot fork these children, because they could hang on a lock that another thread held.
"""

import os
import signal
import sys
from pathlib import Path
from typing import Any

from lib.runtime import kill_at_step

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.pool.mounts import PoolMounts
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.v1 import types_pb2 as types


def populate(kind: str, volumes: Path, folder: Path, name: str) -> None:
    """Act as a new daemon. `folder` has the image in `rootfs`, and the links to cluster volumes in `links`."""
    local = Volumes(volumes, lambda: 0.0)
    local.prepare()
    with directory_descriptor(folder / "rootfs") as rootfs:
        if kind == "cluster":
            no_tasks: Any = None
            mount = types.Mount(type=types.VOLUME, source=name, target="/data", volume={"driver": "cluster"})
            mounts = PoolMounts(local, no_tasks, runtime_directory=folder, links=folder / "links", dedicated_mount="")
            mounts.populate(mount, rootfs)
        else:
            local.populate(local.directory(name), rootfs, "/data", copy=True)


def main(kind: str, volumes: str, folder: str) -> None:
    for step, line in enumerate(sys.stdin):
        if (pid := os.fork()) == 0:
            os.environ[kill_at_step.VARIABLE] = str(step)
            kill_at_step.install(only_changes=True)
            signal.raise_signal(signal.SIGUSR2)
            populate(kind, Path(volumes), Path(folder), line.strip())
            os._exit(0)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
