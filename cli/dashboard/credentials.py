"""Browser authentication: one-time keys for URLs, and the token that a key is exchanged for."""

import secrets
from collections import deque
from typing import Final

from pyswarm.common.clock import Clock

KEY_SECONDS: Final = 120.0
_KEYS_MAX: Final = 16
_SECRET_BYTES: Final = 32


class Credentials:
    """Keys and the token are kept only in memory, so they expire when the process exits."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._token = secrets.token_urlsafe(_SECRET_BYTES)
        self._keys: deque[tuple[str, float]] = deque(maxlen=_KEYS_MAX)

    def new_key(self) -> str:
        key = secrets.token_urlsafe(_SECRET_BYTES)
        self._keys.append((key, self._clock.monotonic() + KEY_SECONDS))
        return key

    def redeem(self, key: str) -> str | None:
        """Return the token, or None if the key is unknown, used or expired."""
        for issued, expires_at in self._keys:
            if _is_same(key, issued):
                self._keys.remove((issued, expires_at))
                return self._token if self._clock.monotonic() <= expires_at else None
        return None

    def is_token(self, text: str) -> bool:
        return _is_same(text, self._token)


def _is_same(candidate: str, secret: str) -> bool:
    return candidate.isascii() and secrets.compare_digest(candidate, secret)
