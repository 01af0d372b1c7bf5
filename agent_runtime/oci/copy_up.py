"""The mount option `tmpcopyup`: a tmpfs that starts with a copy of the rootfs content at its mount point.

It is created and filled before the container, so it copies from the rootfs itself, even if another mount of the same
config.json covers that path.
"""

import os

from pyswarm.agent_runtime.bundle import mount_options
from pyswarm.agent_runtime.bundle.runtime_spec import Mount
from pyswarm.agent_runtime.kernel import mounts
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.copying import copy_directory

_ROOT_ATTRIBUTE_OPTIONS = ("mode=", "uid=", "gid=")
"""Options that set the attributes of the tmpfs's root directory, which are then not copied from the rootfs."""


def filled_tmpfs(mount: Mount, rootfs: int) -> int:
    """Return a detached tmpfs, the caller's to close, with what lies at its place in the rootfs. Raises OSError."""
    options = mount_options.parse(mount.options)
    attributes = options.attributes.set | options.recursive.set
    # Written to before it may become read-only.
    tree = mounts.new("tmpfs", options.data, attributes & ~n.MOUNT_ATTR_RDONLY)
    try:
        copy_directory(
            rootfs,
            mount.destination,
            tree,
            keep_own=any(data.startswith(_ROOT_ATTRIBUTE_OPTIONS) for data in options.data),
        )
        mounts.change(tree, add=attributes & n.MOUNT_ATTR_RDONLY, propagation=n.MS_PRIVATE)
    except BaseException:
        os.close(tree)
        raise
    return tree
