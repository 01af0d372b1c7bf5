"""Give a container a range of the node's IDs, and show it the owners of its mounts within that range.

The start program sets the container up as the node's root, and enters the user namespace last
(`bundle/compiler/compile.py`). docs/contributing/decisions/user-namespaces.md has the reasons.
"""

import errno
import os
import stat
from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Final
from zlib import crc32

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.runtime_spec import Mount
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.kernel import mounts, syscalls
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.process import kernel_version
from pyswarm.agent_runtime.kernel.submounts import in_private_mount_namespace
from pyswarm.agent_runtime.kernel.syscalls import statfs_kind, suppress_errno
from pyswarm.agent_runtime.kernel.user_namespace import IdRange, UserNamespace, create_user_namespace
from pyswarm.agent_runtime.volume import SUBPATH_MARK
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.runtime_config import spec_from_config
from pyswarm.common.validation.user_namespace import user_namespace_problems
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, ResourceExhausted
from pyswarm.proto.model.confinement import AUTO, USER_NAMESPACE_IDS
from pyswarm.proto.model.networks import HOST, NetworkReference
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.v1 import runtime_pb2 as pb

_FIRST_IDS: Final = range(0x7000_0000, 0x7FFE_0000, USER_NAMESPACE_IDS)
"""IDs that systemd leaves unused (systemd.io/UIDS-GIDS), above those that useradd puts into /etc/subuid."""
_MIN_KERNEL: Final = (5, 19)
_WITHOUT: Final = "`userns_mode: host`, or --userns host"


def choose_first_id(name: str, records: Iterable[ContainerRecord]) -> int:
    """Return the first ID of the range called `name`, given the node's containers. Raises ResourceExhausted.

    A range is free once no container has it: no file on disk has its IDs.
    """
    taken = {record.config.user_namespace: record.created.first_id for record in records}
    if name in taken:
        return taken[name]
    used, start = set(taken.values()), crc32(name.encode()) % len(_FIRST_IDS)
    for first_id in chain(_FIRST_IDS[start:], _FIRST_IDS[:start]):
        if first_id not in used:
            return first_id
    raise ResourceExhausted(
        f"all {len(_FIRST_IDS)} ID ranges for user namespaces are in use on this node",
        remedy="Remove stopped containers that you no longer need.",
    )


class UserNamespaceSupport:
    """Finds out, by trying, whether this node can run containers in user namespaces. Blocking."""

    def __init__(self, containers: Path) -> None:
        self.obstacle = ""
        """Why it cannot; empty if it can."""
        try:
            with (
                closing_descriptor(create_user_namespace(IdRange(_FIRST_IDS[0])).descriptor) as namespace,
                closing_descriptor(mounts.clone_tree(containers, recursive=False)) as tree,
            ):
                mounts.change(tree, id_map=namespace)
                if kernel_version() < _MIN_KERNEL and not _can_be_overlay_layer(tree, at=containers):
                    self.obstacle = "its kernel is too old"
        except OSError as error:
            self.obstacle = error.strerror or str(error)

    def check(self, config: pb.ContainerConfig) -> None:
        """Raise InvalidArgument unless the container can have a user namespace here."""
        if self.obstacle:
            raise InvalidArgument(
                f"this node cannot run containers in user namespaces ({self.obstacle})",
                remedy="It needs Linux 5.19, user.max_user_namespaces above 0, and its data on ext4, XFS or btrfs. "
                f"Or run without one: {_WITHOUT}.",
            )
        networks = (NetworkReference(network_id=HOST),) if config.network_namespace == HOST else ()
        task = TaskSpec(container_spec=replace(spec_from_config(config), user_namespace=AUTO), networks=networks)
        raise_if_any("the container", user_namespace_problems(task))


def _can_be_overlay_layer(mapped_tree: int, *, at: Path) -> bool:
    """Whether overlayfs accepts an ID-mapped layer, which a distribution may have backported. Writes nothing."""

    def mount_overlay() -> None:
        syscalls.syscall("move_mount", mapped_tree, b"", n.AT_FDCWD, os.fsencode(at), n.MOVE_MOUNT_F_EMPTY_PATH)
        # A read-only overlay needs a second layer, which may be any directory.
        syscalls.mount("overlay", at, "overlay", n.MS_RDONLY, f"lowerdir={at}:/etc")

    # The clone is a peer of a shared source, to which the overlay would otherwise propagate.
    mounts.change(mapped_tree, propagation=n.MS_PRIVATE)
    with suppress_errno(errno.EINVAL):
        in_private_mount_namespace(mount_overlay)
        return True
    return False


def map_bind_source(namespace: UserNamespace, tree: int, mount: Mount, *, own: tuple[str, ...]) -> None:
    """ID-map the detached `tree` of a bind mount. `own` are the directories of this container's task.

    Some file systems cannot be mapped, such as NFS, /proc, and tmpfs before Linux 6.3. The task's own files in memory
    then change owners instead, and another read-only mount shows its files as `nobody`'s. Writing would store the
    node's IDs for good, so it is refused, except to a device such as /dev/null.
    Raises FailedPrecondition, OSError.
    """
    with suppress_errno(errno.EINVAL, errno.EPERM):
        mounts.change(tree, id_map=namespace.descriptor, recursive=True)
        return
    if mount.source.startswith(own) and statfs_kind(tree) == n.TMPFS_MAGIC:
        _shift_owners(mount.source.partition(SUBPATH_MARK)[0], namespace.ids)
    elif "ro" not in mount.options and not stat.S_ISCHR(os.fstat(tree).st_mode):
        # A task's status has no field for a remedy, so it goes into the message.
        raise FailedPrecondition(
            f"cannot mount {mount.destination} for writing in a user namespace: its file system does not support "
            f"ID-mapped mounts. Mount it read-only, or run without a user namespace: {_WITHOUT}.",
            remedy="",
        )


def _shift_owners(path: str, ids: IdRange) -> None:
    """Move the owners of a tree into a range. Idempotent, since every range begins at a multiple of its size."""

    def shift(name: str, directory: int | None) -> None:
        with suppress_errno(errno.ENOENT):  # the task's other containers may be running
            status = os.lstat(name, dir_fd=directory)
            owner = (ids.to_node(number % USER_NAMESPACE_IDS) for number in (status.st_uid, status.st_gid))
            os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)

    if os.lstat(path).st_uid - ids.first in range(USER_NAMESPACE_IDS):
        return  # the top is changed last
    for _, directories, files, directory in os.fwalk(path) if os.path.isdir(path) else ():
        for name in (*directories, *files):
            shift(name, directory)
    shift(path, None)
