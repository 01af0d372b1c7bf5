"""Get or set one feature of a network device, like `ethtool -k`. Formats: linux/ethtool.h, netdevice(7)."""

import fcntl
import socket
import struct
from array import array
from typing import Final

GET_CHECKSUM_OFFLOAD: Final = 0x16
SET_CHECKSUM_OFFLOAD: Final = 0x17
SET_RECEIVE_OFFLOAD: Final = 0x2C

_ETHTOOL = 0x8946
_REQUEST_BYTES = 40


def ioctl(sock: socket.socket, link: str, command: int, value: int = 0) -> int:
    """Return the feature's value. Any socket in the link's namespace will do. Raises OSError."""
    buffer = array("I", (command, value))
    request = struct.pack("16sP", link.encode(), buffer.buffer_info()[0])
    fcntl.ioctl(sock, _ETHTOOL, request.ljust(_REQUEST_BYTES, b"\0"))
    return buffer[1]
