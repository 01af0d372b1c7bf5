"""Parse and detect the key sequence that detaches a terminal from a container and leaves it running."""

from pyswarm.proto.errors import InvalidArgument

DEFAULT_KEYS = "ctrl-p,ctrl-q"


def parse_keys(text: str) -> bytes:
    """Return the bytes that `ctrl-p,ctrl-q` or `a,b` stand for. Raises InvalidArgument."""
    keys = bytearray()
    for name in text.split(","):
        _, ctrl, letter = name.rpartition("ctrl-")
        if ctrl and len(letter) == 1 and "@" <= letter.upper() <= "_":
            keys.append(ord(letter.upper()) - 64)
        elif len(name) == 1 and name.isascii():
            keys.append(ord(name))
        else:
            raise InvalidArgument(f'invalid detach keys "{text}"', remedy="Write keys such as ctrl-p,ctrl-q.")
    return bytes(keys)


class DetachKeys:
    """Detects the sequence across chunks of input. A partial match is buffered until it completes or fails."""

    def __init__(self, keys: bytes) -> None:
        self._keys = keys
        self._pending = b""

    def feed(self, typed: bytes) -> tuple[bytes, bool]:
        """Return the input to forward, and whether the sequence was typed. Input after the sequence is dropped."""
        text = self._pending + typed
        before, matched, _ = text.partition(self._keys)
        if matched:
            return before, True
        length = next((n for n in range(len(self._keys) - 1, 0, -1) if text.endswith(self._keys[:n])), 0)
        self._pending = text[len(text) - length :]
        return text[: len(text) - length], False
