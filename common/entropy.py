"""The only source of randomness: ids, secrets and jitter. Tests inject a seeded source."""

import random
import secrets
from typing import Protocol

from pyswarm.common.values.base36 import ALPHABET, ID_LENGTH

_DIGIT_OF_BYTE = (ALPHABET * 8).encode()[:256]
_REJECTED_BYTES = bytes(range(256 - 256 % len(ALPHABET), 256))
"""Bytes that are discarded to avoid modulo bias towards the first digits."""


class Entropy(Protocol):
    def new_id(self) -> str:
        """Return a fresh object id: 25 characters of base 36."""

    def bytes(self, count: int) -> bytes:
        """Return `count` cryptographically secure random bytes."""

    def uniform(self, low: float, high: float) -> float:
        """Return a number between `low` and `high`, for jitter."""


class SystemEntropy:
    def new_id(self) -> str:
        # Map random bytes to digits: converting one large number to base 36 would double the cost of a new object.
        digits = b""
        while len(digits) < ID_LENGTH:
            digits = secrets.token_bytes(ID_LENGTH + 7).translate(_DIGIT_OF_BYTE, _REJECTED_BYTES)
        return digits[:ID_LENGTH].decode()

    def bytes(self, count: int) -> bytes:
        return secrets.token_bytes(count)

    def uniform(self, low: float, high: float) -> float:
        return random.SystemRandom().uniform(low, high)


SYSTEM_ENTROPY: Entropy = SystemEntropy()
