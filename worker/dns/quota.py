"""Per-client quotas on the DNS server's resources, so that one container cannot starve the others (pure)."""

from collections import Counter


class Quota:
    """Counts held slots: up to `per_client` each. Every client gets a few even when `total` are in use."""

    FEW = 4

    def __init__(self, *, per_client: int, total: int) -> None:
        self._per_client, self._total = per_client, total
        self._held: Counter[str] = Counter()
        self.taken = 0

    def acquire(self, source: str) -> bool:
        if self._held[source] >= (self._per_client if self.taken < self._total else self.FEW):
            return False
        self._held[source] += 1
        self.taken += 1
        return True

    def release(self, source: str) -> None:
        self.taken -= 1
        self._held[source] -= 1
        if not self._held[source]:
            del self._held[source]
