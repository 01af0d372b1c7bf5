"""Autolock: keep this manager's key file wrapped with the unlock key in the cluster object.

The cluster object carries the unlock key (or none). As it replicates, every manager rewraps its file if that key is
newer than the current one (keys.py). Enabling the lock also rotates the data key and the key of this manager's
certificate, because the current ones were stored unencrypted. The Raft engine rotates the data key and discards the old
one when no file needs it; the certificate is renewed by the cluster's CA (certificate.py).

pyswarmd receives the unlock key and holds it in memory only, so it can restart a crashed manager daemon unattended.
Before the file changes it receives both the old and the new key, so a crash in between cannot lock the manager out. A
restarted pyswarmd that adopts a running manager has no keys, so they are sent again (`resend_keys`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from pyswarm.common.log import get_logger
from pyswarm.manager.sealing.keys import Kek, KeyFile
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.proto.model.objects import Cluster

log = get_logger(__name__)

SendKeys = Callable[[Sequence[bytes]], Awaitable[bool]]
"""Replace the unlock keys that pyswarmd holds for this manager's next start; return whether that succeeded."""


class Autolock:
    def __init__(
        self,
        keys: KeyFile,
        *,
        store: Store,
        rotate_data_key: Callable[[], Awaitable[int]],
        renew_certificate: Callable[[], None],
        send_keys: SendKeys,
    ) -> None:
        """`renew_certificate` schedules a renewal for as soon as the CA is reachable, and does not wait for it."""
        self._keys = keys
        self._store = store
        self._rotate_data_key = rotate_data_key
        self._renew_certificate = renew_certificate
        self._send_keys = send_keys
        self._unlock_keys = _keys_of(keys.kek)
        """The keys that may be needed to open the file that is on disk now."""
        self._send_lock = asyncio.Lock()

    async def run(self) -> None:
        """Watch the cluster object until cancelled. Raises OSError if a write fails; the key file is then intact."""
        await self.resend_keys()
        while True:
            snapshot, commits = self._store.view_and_watch({"cluster"})
            with commits:
                try:
                    await self.follow(snapshot.cluster)
                    async for commit in commits:
                        await self.follow(commit.snapshot.cluster)
                except Overrun:
                    log.info("rereading the cluster object: the watch missed changes")

    async def follow(self, cluster: Cluster | None) -> None:
        """Wrap the key file with `cluster`'s unlock key, unless it already uses that key or a newer one."""
        if cluster is not None:
            await self._apply_kek(Kek(cluster.unlock_key, cluster.version))
        if self._keys.needs_rotation:
            await self._rotate_data_key()
        if self._keys.needs_renewal:
            self._renew_certificate()

    async def resend_keys(self) -> bool:
        """Send pyswarmd the current unlock keys; return whether it received them."""
        # Serialized, so that the last keys that pyswarmd receives are the newest.
        async with self._send_lock:
            return await self._send_keys(self._unlock_keys)

    async def _apply_kek(self, kek: Kek) -> None:
        before = self._keys.kek
        if not kek.supersedes(before):
            return
        self._unlock_keys = [*_keys_of(before), *_keys_of(kek)]
        await self.resend_keys()
        await asyncio.to_thread(self._keys.rewrap, kek)
        self._unlock_keys = _keys_of(kek)
        await self.resend_keys()
        log.info("rewrapped this manager's keys", locked=bool(kek.key), version=kek.version)


def _keys_of(kek: Kek) -> list[bytes]:
    return [kek.key] if kek.key else []
