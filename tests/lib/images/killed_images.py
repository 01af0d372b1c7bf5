"""Kill an image store at every step it takes on disk: `python -m lib.images.killed_images OPERATION FOLDER SOURCE`.

SOURCE is a reference or an archive; for a push it is an archive whose image is named after a registry.

There is one child for each step, killed right before that step, in its own folder (`FOLDER/0`, `FOLDER/1`, …), until a
child runs to the end. An audit hook observes the steps, so the store is unaware of this. Prints a line for each killed
child: its folder, and how many items it had renamed into place. That count shows its progress; the step number does
not, since bytes from a registry arrive in a varying number of chunks.
"""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from lib.runtime.disk_collector import collector_of

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.disk.policy import DiskUsage
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.clock import SystemClock

_WRITES = os.O_WRONLY | os.O_RDWR
_CHANGES = {
    "os.chmod", "os.chown", "os.link", "os.mkdir", "os.remove", "os.rename", "os.rmdir", "os.setxattr", "os.symlink",
    "os.utime",
}  # fmt: skip


class _Killer:
    """Ends the process at its `left`-th step after `armed` was set."""

    def __init__(self, left: int, folder: Path) -> None:
        self.folder = folder
        self.left = left
        self.armed = False
        self.renamed = 0

    def on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in _CHANGES or (event == "open" and arguments[2] & _WRITES):
            self.step()
        if event == "os.rename":
            self.renamed += 1

    def step(self, _: object = None) -> None:
        if not self.armed:
            return
        if self.left == 0:
            os.write(sys.stdout.fileno(), f"{self.folder.name} {self.renamed}\n".encode())
            os.kill(os.getpid(), signal.SIGKILL)
        self.left -= 1


class _Tomorrow(SystemClock):
    def now(self) -> float:
        return super().now() + 86_400


async def _chunks(file: Path) -> AsyncIterator[bytes]:
    yield file.read_bytes()


async def _run(operation: str, folder: Path, source: str, killer: _Killer) -> None:
    store = ImageStore(folder)
    if operation in ("remove", "push", "save"):
        (loaded,) = await store.load(_chunks(Path(source)))
    elif operation == "clear":
        await store.pull(source, killer.step)
    killer.armed = True
    if operation == "pull":
        # What is reported while bytes arrive are steps too: the file is half written then.
        await store.pull(source, killer.step)
    elif operation == "load":
        await store.load(_chunks(Path(source)))
    elif operation == "push":
        await store.push(loaded.references[0], killer.step)
    elif operation == "save":
        async for chunk in store.save(loaded.references):
            killer.step(chunk)
    elif operation == "clear":
        await collector_of(store, folder, Inventory(_Tomorrow()), lambda: DiskUsage(99, 1), _Tomorrow()).collect()
    else:
        (image,) = await store.images()
        await store.remove(image.id, force=False, in_use=lambda _: False)


def _killed_at(step: int, operation: str, folder: Path, source: str) -> bool:
    """Return whether the child was killed at that step, or lived to the end."""
    child = os.fork()
    if child == 0:
        killer = _Killer(step, folder)
        sys.addaudithook(killer.on_event)
        asyncio.run(_run(operation, folder, source, killer))
        os._exit(0)
    _, status = os.waitpid(child, 0)
    if os.WIFSIGNALED(status):
        return True
    assert os.WEXITSTATUS(status) == 0, "the operation failed by itself"
    return False


if __name__ == "__main__":
    steps = 0
    while _killed_at(steps, sys.argv[1], Path(sys.argv[2]) / str(steps), sys.argv[3]):
        steps += 1
