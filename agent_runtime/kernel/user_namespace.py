"""User namespaces for the daemon's containers, and ID-mapped mounts that show files with such a namespace's IDs.

A file that root owns on disk belongs to the namespace's root through an ID-mapped mount, and what that root creates
there belongs to root on disk. Blocking.
"""

import ctypes
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.agent_runtime.kernel import mounts
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.calls import SyscallBatch, close_all
from pyswarm.agent_runtime.kernel.submounts import in_private_mount_namespace
from pyswarm.agent_runtime.kernel.syscalls import prctl, syscall
from pyswarm.proto.model.confinement import USER_NAMESPACE_IDS

_NOBODY: Final = 65534
_STACK_BYTES: Final = 1 << 16
_libc = ctypes.CDLL(None, use_errno=True)


class IdRange(NamedTuple):
    """The node's user and group IDs that a container has. With `first` 0, it has no user namespace, and so all IDs."""

    first: int = 0

    def to_node(self, number: int) -> int:
        """Return the node's ID for one of the container's. An ID past the range is `nobody`, as for the kernel."""
        return self.first + (_NOBODY if self.first and number >= USER_NAMESPACE_IDS else number)

    def to_container(self, number: int) -> int:
        return number - self.first if not self.first or 0 <= number - self.first < USER_NAMESPACE_IDS else _NOBODY

    def capability_to_node(self, attribute: bytes) -> bytes:
        """Convert a `security.capability` attribute. Its version 3 ends with the root for which it is valid."""
        if self.first and attribute[3:4] == b"\2":
            return b"%b\3%b%b" % (attribute[:3], attribute[4:], self.first.to_bytes(4, "little"))
        return attribute

    def capability_to_container(self, attribute: bytes) -> bytes:
        if self.first and attribute[20:] == self.first.to_bytes(4, "little"):
            return b"%b\2%b" % (attribute[:3], attribute[4:20])
        return attribute

    @contextmanager
    def creating_files(self) -> Iterator[None]:
        """Let this thread create files as the container's root, without losing a capability.

        The node's root has no ID on an ID-mapped mount, so it gets EOVERFLOW when it creates a file there.
        """
        if not self.first:
            yield
            return
        bits = prctl(n.PR_GET_SECUREBITS)
        prctl(n.PR_SET_SECUREBITS, bits | n.SECBIT_NO_SETUID_FIXUP)
        user, group = syscall("setfsuid", self.first), syscall("setfsgid", self.first)
        try:
            yield
        finally:
            syscall("setfsuid", user)
            syscall("setfsgid", group)
            prctl(n.PR_SET_SECUREBITS, bits)


NODE_IDS: Final = IdRange()


class UserNamespace(NamedTuple):
    """An open user namespace, or the node's own."""

    ids: IdRange = NODE_IDS
    descriptor: int = 0

    def overlay(
        self,
        lower: Sequence[Path | str],
        upper: Path | str,
        work: Path | str,
        *,
        at: Path | str,
        durable: bool = False,
        metacopy: bool = False,
    ) -> int:
        """Like `mounts.overlay`, with this namespace's IDs. `upper` and `work` are in one directory. Raises OSError.

        An overlay cannot be ID-mapped, but since Linux 5.19 its layers can. Before 6.15 they must be attached.
        """

        def mount() -> int:
            return mounts.overlay(lower, upper, work, at=at, durable=durable, metacopy=metacopy)

        def mount_on_mapped_layers() -> int:
            self._cover_with_mapped_mounts([*lower, os.path.dirname(upper)])
            # The overlay keeps the credentials of its creator, and copies files up with them.
            with self.ids.creating_files():
                return mount()

        return in_private_mount_namespace(mount_on_mapped_layers) if self.descriptor else mount()

    def _cover_with_mapped_mounts(self, directories: Sequence[Path | str]) -> None:
        calls, attributes = SyscallBatch(), mounts.attribute_block(id_map=self.descriptor)
        flags = n.OPEN_TREE_CLONE | n.OPEN_TREE_CLOEXEC
        paths = dict.fromkeys(map(os.fsencode, directories))
        trees = {path: calls.call("open_tree", n.AT_FDCWD, path, flags) for path in paths}
        for path, tree in trees.items():
            calls.call("mount_setattr", tree, b"", n.AT_EMPTY_PATH, attributes, len(attributes))
            calls.call("move_mount", tree, b"", n.AT_FDCWD, path, n.MOVE_MOUNT_F_EMPTY_PATH)
        results = calls.make()
        close_all(results[tree] for tree in trees.values())


NODE_NAMESPACE: Final = UserNamespace()


def create_user_namespace(ids: IdRange) -> UserNamespace:
    """Return a new user namespace without processes. The caller closes its descriptor. Raises OSError.

    The daemon must not fork. This child shares its memory, calls a harmless function and exits; a zombie keeps its
    namespace until it is reaped.
    """
    stack = ctypes.create_string_buffer(_STACK_BYTES)
    flags = n.CLONE_NEWUSER | n.CLONE_VM | n.CLONE_VFORK | n.CLONE_FILES
    pid = _libc.clone(_libc.getpid, ctypes.byref(stack, _STACK_BYTES), flags, None)
    if pid < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"cannot create a user namespace: {os.strerror(number)}")
    try:
        calls = SyscallBatch()
        for name in ("uid_map", "gid_map"):
            calls.write_file(n.AT_FDCWD, f"/proc/{pid}/{name}".encode(), f"0 {ids.first} {USER_NAMESPACE_IDS}".encode())
        calls.make()
        return UserNamespace(ids, os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC))
    finally:
        os.waitpid(pid, n.WALL)
