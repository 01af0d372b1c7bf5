"""Enlarge a socket's buffers beyond the machine's limits for ordinary users, where this process may."""

import socket
from typing import Final

_FORCING_OPTIONS: Final = {socket.SO_SNDBUF: 32, socket.SO_RCVBUF: 33}
"""SO_SNDBUFFORCE and SO_RCVBUFFORCE, from asm-generic/socket.h."""


def enlarge_buffer(sock: socket.socket, option: int, size_bytes: int) -> None:
    """Set SO_SNDBUF or SO_RCVBUF. In a user namespace, the kernel caps it at `wmem_max` or `rmem_max`."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _FORCING_OPTIONS[option], size_bytes)
    except PermissionError:
        sock.setsockopt(socket.SOL_SOCKET, option, size_bytes)
