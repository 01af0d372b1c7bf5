"""Shared code that is not protocol: the gRPC transport, file formats, validation, PKI, a node's files and utilities.

Any package may import it; it imports only `proto`. Code that a single package needs does not belong here.

Importing it changes nothing in the process, which may be a user's program. pyswarm's own call `set_up_process`.
"""

import os
import sys
from functools import cache
from typing import Final

from pyswarm import proto

CIPHER_SUITES_VARIABLE: Final = "GRPC_SSL_CIPHER_SUITES"
_UNUSABLE_TLS_1_2_SUITE: Final = "AES128-GCM-SHA256"
"""It needs an RSA certificate. Ours are all ECDSA, so no TLS 1.2 handshake finds a shared cipher."""

_OVERFLOW_UID: Final = 65534
"""In a user namespace, the apparent owner of the files of the machine's root."""


def is_root_in_users_folder(folder: str | os.PathLike[str]) -> bool:
    """Whether this process runs as root, as under sudo, and the folder belongs to an ordinary user."""
    if sys.platform == "win32" or os.geteuid() != 0:
        return False
    return os.path.exists(folder) and os.stat(folder).st_uid not in (0, _OVERFLOW_UID)


IS_ROOT_IN_USERS_INSTALLATION: Final = any(map(is_root_in_users_folder, (*__path__, *sys.path)))


@cache
def set_up_process() -> None:
    """Configure gRPC, protobuf and Python for one of pyswarm's own programs. Call it before gRPC is imported."""
    # Keep gRPC core's log off the terminal: a failed call reports its cause as an error.
    os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
    # gRPC's own resolver sends an IPv6 query even for names in /etc/hosts, and makes no connection while the DNS server
    # does not answer.
    os.environ.setdefault("GRPC_DNS_RESOLVER", "native")
    proto.defers_python_protobuf = True

    if IS_ROOT_IN_USERS_INSTALLATION:
        from pyswarm.common.bytecode_owner import give_bytecode_to_folder_owners

        give_bytecode_to_folder_owners()


@cache
def limit_grpc_to_tls_1_3() -> bool:
    """Make a daemon's listeners refuse TLS 1.2. Return False if it is too late, because gRPC is imported already.

    Python's gRPC cannot set a minimum version, but it reads the cipher suites of TLS 1.2 from the environment.
    """
    if "grpc" not in sys.modules:
        os.environ[CIPHER_SUITES_VARIABLE] = _UNUSABLE_TLS_1_2_SUITE
    return os.environ.get(CIPHER_SUITES_VARIABLE) == _UNUSABLE_TLS_1_2_SUITE
