"""Add commands to a send stream (fs/btrfs/send.h) so that the received snapshot equals the original. Pure.

`btrfs receive` creates every file in the root directory and then renames it. The file would inherit the root's default
ACL, so that is removed meanwhile. The root's modification time changes, so it is set again at the end.
"""

import struct

from pyswarm.proto.v1 import volume_jobs_pb2 as pb

_STREAM_HEADER_BYTES = 17
_COMMAND_HEADER = struct.Struct("<IHI")
_C_MKFILE, _C_SYMLINK, _C_SET_XATTR, _C_REMOVE_XATTR, _C_UTIMES, _C_END = 3, 8, 13, 14, 20, 21
_A_CTIME, _A_MTIME, _A_ATIME, _A_XATTR_NAME, _A_XATTR_DATA, _A_PATH = 9, 10, 11, 13, 14, 15
_ROOT_DEFAULT_ACL = {_A_PATH: b"", _A_XATTR_NAME: b"system.posix_acl_default"}
_CRC32C_POLYNOMIAL = 0x82F63B78


class RootFilter:
    """Rewrites the output of this node's `btrfs send`."""

    def __init__(self, root: pb.SnapshotRoot) -> None:
        self._root = root
        self._is_acl_removed = False
        self._partial_header = b""
        self._next_offset = _STREAM_HEADER_BYTES

    def rewrite(self, chunk: bytes) -> bytes:
        data, parts, start, offset = self._partial_header + chunk, [], 0, self._next_offset
        while offset + _COMMAND_HEADER.size <= len(data):
            length, kind, _ = _COMMAND_HEADER.unpack_from(data, offset)
            if inserted := self._commands_before(kind):
                parts += [data[start:offset], inserted]
                start = offset
            offset += _COMMAND_HEADER.size + length
        self._partial_header, self._next_offset = data[offset:], max(0, offset - len(data))
        return b"".join((*parts, data[start:offset]))

    def _commands_before(self, kind: int) -> bytes:
        """The root has the lowest inode number, so its own attributes precede the first new file."""
        if _C_MKFILE <= kind <= _C_SYMLINK and self._root.default_acl and not self._is_acl_removed:
            self._is_acl_removed = True
            return _command(_C_REMOVE_XATTR, _ROOT_DEFAULT_ACL)
        if kind != _C_END:
            return b""
        mtime = struct.pack("<qI", self._root.mtime_seconds, self._root.mtime_nanoseconds)
        commands = _command(_C_UTIMES, {_A_PATH: b"", _A_ATIME: mtime, _A_MTIME: mtime, _A_CTIME: mtime})
        if self._is_acl_removed:
            commands += _command(_C_SET_XATTR, {**_ROOT_DEFAULT_ACL, _A_XATTR_DATA: self._root.default_acl})
        return commands


def _command(kind: int, attributes: dict[int, bytes]) -> bytes:
    payload = b"".join(struct.pack("<HH", key, len(value)) + value for key, value in attributes.items())
    checksum = 0  # unlike the standard CRC-32C, it is inverted neither before nor after
    for byte in _COMMAND_HEADER.pack(len(payload), kind, 0) + payload:
        checksum ^= byte
        for _ in range(8):
            checksum = (checksum >> 1) ^ (_CRC32C_POLYNOMIAL if checksum & 1 else 0)
    return _COMMAND_HEADER.pack(len(payload), kind, checksum) + payload
