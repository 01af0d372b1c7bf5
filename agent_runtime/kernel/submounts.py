"""Mount things in a temporary private mount namespace, which leaves nothing behind if the daemon dies. Blocking."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.syscalls import mount, openat2, syscall, unshare

T = TypeVar("T")

_IN_ROOT = n.RESOLVE_IN_ROOT | n.RESOLVE_NO_MAGICLINKS


def in_private_mount_namespace(work: Callable[[], T]) -> T:
    """Run `work` in a temporary thread with a private mount namespace, so that its mounts are invisible elsewhere."""

    def run_unshared() -> T:
        unshare(n.CLONE_NEWNS)
        mount("", "/", "", n.MS_REC | n.MS_SLAVE)
        return work()

    with ThreadPoolExecutor(1) as executor:
        return executor.submit(run_unshared).result()


def submount(detached: int, path: str, scratch: Path) -> int:
    """Return a detached mount of a file or directory inside `detached`. Takes ownership of that descriptor."""
    if path == "/":
        return detached

    def clone_submount() -> int:
        # Before Linux 6.15, only attached mounts can be cloned.
        syscall("move_mount", detached, b"", n.AT_FDCWD, os.fsencode(scratch), n.MOVE_MOUNT_F_EMPTY_PATH)
        with closing_descriptor(openat2(detached, path, os.O_PATH | os.O_CLOEXEC, resolve=_IN_ROOT)) as subtree:
            return syscall("open_tree", subtree, b"", n.OPEN_TREE_CLONE | n.OPEN_TREE_CLOEXEC | n.AT_EMPTY_PATH)

    with closing_descriptor(detached):
        return in_private_mount_namespace(clone_submount)
