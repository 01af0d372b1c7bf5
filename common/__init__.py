"""Shared code that is not protocol: the gRPC transport, file formats, validation, PKI, a node's files and utilities.

Any package may import it; it imports only `proto`. Code that a single package needs does not belong here.
"""

import os
import sys
from typing import Final

import pyswarm.proto  # noqa: F401 - configures gRPC, which must happen before anything imports it

_OVERFLOW_UID: Final = 65534
"""In a user namespace, the apparent owner of the files of the machine's root."""


def is_root_in_users_folder(folder: str | os.PathLike[str]) -> bool:
    """Whether this process runs as root, as under sudo, and the folder belongs to an ordinary user."""
    if sys.platform == "win32" or os.geteuid() != 0:
        return False
    return os.path.exists(folder) and os.stat(folder).st_uid not in (0, _OVERFLOW_UID)


IS_ROOT_IN_USERS_INSTALLATION: Final = any(map(is_root_in_users_folder, (*__path__, *sys.path)))

# Here, because every command, daemon and helper imports this package early, however it was started.
if IS_ROOT_IN_USERS_INSTALLATION:
    from pyswarm.common.bytecode_owner import give_bytecode_to_folder_owners

    give_bytecode_to_folder_owners()
