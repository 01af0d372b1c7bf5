"""A repeatable `Entropy`, for tests and simulations."""

import random

from pyswarm.common.values.base36 import ID_LENGTH, encode_base36


class SeededEntropy:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def new_id(self) -> str:
        return encode_base36(self._random.getrandbits(128), ID_LENGTH)

    def bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)
