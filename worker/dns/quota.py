"""Per-client quotas on the DNS server's resources, so that one container cannot starve the others (pure)."""

from collections import Counter


class Quota:
    """Limits each client to `per_client` slots. Once `total` slots are in use, each is limited to a few instead."""

    GUARANTEED_PER_CLIENT = 4

    def __init__(self, *, per_client: int, total: int) -> None:
        self._per_client, self._total = per_client, total
        self._held: Counter[str] = Counter()
        self.taken = 0

    def acquire(self, source: str) -> bool:
        if self._held[source] >= (self._per_client if self.taken < self._total else self.GUARANTEED_PER_CLIENT):
            return False
        self._held[source] += 1
        self.taken += 1
        return True

    def release(self, source: str) -> None:
        self.taken -= 1
        self._held[source] -= 1
        if not self._held[source]:
            del self._held[source]
