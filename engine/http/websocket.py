"""WebSocket framing (RFC 6455) for a byte stream, where message boundaries have no meaning. Pure."""

import base64
import hashlib
from typing import Final

BINARY: Final = 2
NORMAL: Final = 1000
PROTOCOL_ERROR: Final = 1002

_DATA: Final = (0, 1, BINARY)
_CLOSE, _PING, _PONG = 8, 9, 10
_FINAL: Final = 0x80
_MASKED: Final = 0x80
_SHORT_MAX: Final = 125
_LENGTH_BYTES: Final = {126: 2, 127: 8}
_GUID: Final = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def accept_key(key: str) -> str:
    """Return the `Sec-WebSocket-Accept` value for a `Sec-WebSocket-Key`."""
    return base64.b64encode(hashlib.sha1((key + _GUID).encode(), usedforsecurity=False).digest()).decode()


def message(opcode: int, data: bytes) -> bytes:
    if len(data) <= _SHORT_MAX:
        return bytes([_FINAL | opcode, len(data)]) + data
    length_code = 126 if len(data) < 1 << 16 else 127
    return bytes([_FINAL | opcode, length_code]) + len(data).to_bytes(_LENGTH_BYTES[length_code]) + data


def close_frame(code: int) -> bytes:
    return message(_CLOSE, code.to_bytes(2))


class Reader:
    """Incremental frame parser. Buffers at most a header or a control frame, whatever length a frame declares."""

    def __init__(self) -> None:
        self.close_code = 0
        """The close code to send, once the client has closed or violated the protocol."""
        self._partial_frame = b""
        self._remaining = 0
        self._mask = b""

    def feed(self, data: bytes) -> tuple[bytes, bytes]:
        """Return (the client's payload data, the pongs for its pings)."""
        rest = memoryview(self._partial_frame + data)
        payloads, pongs = [], []
        while rest and not self.close_code:
            if self._remaining:
                chunk, rest = rest[: self._remaining], rest[self._remaining :]
                payloads.append(_unmasked(chunk, self._mask))
                rotation = len(chunk) % 4
                self._remaining -= len(chunk)
                self._mask = self._mask[rotation:] + self._mask[:rotation]
                continue
            if len(rest) < 2:
                break
            opcode, length = rest[0] & ~_FINAL, rest[1] & ~_MASKED
            is_control = opcode in (_CLOSE, _PING, _PONG) and length <= _SHORT_MAX
            if not (rest[1] & _MASKED and (is_control or opcode in _DATA)):
                self.close_code = PROTOCOL_ERROR
                break
            start = 2 + _LENGTH_BYTES.get(length, 0) + 4
            end = start + (length if is_control else 0)
            if len(rest) < end:
                break
            self._mask = bytes(rest[start - 4 : start])
            if not is_control:
                self._remaining = length if length <= _SHORT_MAX else int.from_bytes(rest[2 : start - 4])
            elif opcode == _PING:
                pongs.append(message(_PONG, _unmasked(rest[start:end], self._mask)))
            elif opcode == _CLOSE:
                self.close_code = NORMAL
            rest = rest[end:]
        self._partial_frame = b"" if self.close_code else bytes(rest)
        return b"".join(payloads), b"".join(pongs)


def _unmasked(data: memoryview, mask: bytes) -> bytes:
    full_mask = (mask * (len(data) // 4 + 1))[: len(data)]
    return (int.from_bytes(data) ^ int.from_bytes(full_mask)).to_bytes(len(data))
