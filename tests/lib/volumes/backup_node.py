"""A node's backup jobs with the real restic, for volumes of both drivers, without a daemon or containers."""

import hashlib
import json
import os
import re
import subprocess
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305
from lib.volumes.pool import PoolNode, job_volume, open_pool

from pyswarm.agent_runtime.pool.snapshots import Snapshotter
from pyswarm.agent_runtime.volume.backup.jobs import VolumeBackups
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies
from pyswarm.agent_runtime.volume.freeze import Freeze
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.repository import CLUSTER_REPOSITORY, Repository, repository_password
from pyswarm.proto.v1 import volume_jobs_pb2 as pb

KEY, REPOSITORY = "PYSWARM-BACKUP-1-key", "volumes/db-1"
_GUIDE = Path(__file__).parents[3] / "docs/reference/backup-targets.md"


class BackupNode:
    """Has the `local` volume `db`, and no pool until one is needed. A freeze runs `on_freeze` and `on_thaw`."""

    def __init__(self, storage: PoolNode, url: str, credentials: Mapping[str, str]) -> None:
        self.storage, self.pool, self.volumes = storage, storage.pool, storage.local
        self.url, self.target, self.credentials = url, Path(url), dict(credentials)
        self.volumes.create("db", {"team": "shop"})
        self.data = self.volumes.directory("db")
        self.data.mkdir()
        (self.data / "rows").write_text("old")
        self.copies = VolumeCopies(self.volumes, lambda: 1.0)
        snapshotter = Snapshotter(self.pool, self._frozen, freeze_seconds_max=600)
        cache = storage.directory / "cache"
        self.backups = VolumeBackups(
            self.volumes, self.copies, self._frozen, cache, pool=self.pool, snapshotter=snapshotter
        )
        self.on_freeze: Callable[[], object] = lambda: None
        self.on_thaw: Callable[[], object] = lambda: None

    @asynccontextmanager
    async def _frozen(self, names: Collection[str]) -> AsyncIterator[Freeze]:
        self.storage.freezes.append(sorted(names))
        self.on_freeze()
        yield Freeze(1.5)
        self.on_thaw()

    async def create_target(self) -> None:
        await Restic(Repository(self.url, CLUSTER_REPOSITORY, "another password", self.credentials)).ensure_exists()

    def job(
        self, *, name: str = "db", key: str = KEY, is_live: bool = False, is_in_pool: bool = False, **fields: str
    ) -> pb.VolumeJob:
        """`fields` are those of JobVolume."""
        defaults = {"repository": REPOSITORY, "retention": "last=1", "password": repository_password(key, REPOSITORY)}
        volume = job_volume(name, **(defaults | fields))
        if not is_in_pool:
            volume.ClearField("pool")
        return pb.VolumeJob(
            target_name="nas", target_url=self.url, credentials=self.credentials, volumes=[volume], is_live=is_live
        )

    def restic(self) -> Restic:
        return Restic(Repository(self.url, REPOSITORY, repository_password(KEY, REPOSITORY), self.credentials))

    async def fetch_into_pool(self, copy_id: str, **fields: str) -> Path:
        job = self.job(is_in_pool=True, copy_id=copy_id, **fields)
        await self.backups.fetch(job)
        return (await self.pool.volume(job.volumes[0])).copy(copy_id)

    def weaken_key(self) -> None:
        weaken_key(self.target / REPOSITORY, repository_password(KEY, REPOSITORY))

    def restore_with_restic_alone(self) -> Path:
        """Run the guide's commands, with the key file as Windows saves it, and return the restored folder."""
        (script,) = re.findall(r"```sh\n(path=.*?)```", _GUIDE.read_text(), re.DOTALL)
        script = script.replace("volumes/shop_data-ID", REPOSITORY).replace("/mnt/backups", self.url)
        folder = self.storage.directory
        (folder / "backup.key").write_text(f"{KEY}\r\n", encoding="utf-16")
        environment = {"PATH": os.environ["PATH"], "HOME": str(folder), **self.credentials}
        subprocess.run(["sh", "-ec", script], cwd=folder, env=environment, check=True)
        return folder / "restored"


def weaken_key(repository: Path, password: str, *, new_password: str = "") -> None:
    """Encrypt the repository's key with the cheapest scrypt parameters, which saves each restic half a second."""
    (file,) = (repository / "keys").iterdir()
    record = json.loads(file.read_text())
    salt, sealed = b64decode(record["salt"]), b64decode(record["data"])
    old = hashlib.scrypt(password.encode(), salt=salt, n=record["N"], r=record["r"], p=record["p"], maxmem=1 << 30)
    new = hashlib.scrypt((new_password or password).encode(), salt=salt, n=2, r=1, p=1)
    nonce = sealed[:16]

    def aes_ctr(key: bytes, data: bytes) -> bytes:
        return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)

    ciphertext = aes_ctr(new[:32], aes_ctr(old[:32], sealed[16:-16]))
    tag = Poly1305.generate_tag(new[48:] + aes_ctr(new[32:48], bytes(16)), ciphertext)
    content = json.dumps(record | {"N": 2, "r": 1, "p": 1, "data": b64encode(nonce + ciphertext + tag).decode()})
    file.with_name(hashlib.sha256(content.encode()).hexdigest()).write_text(content)
    file.unlink()


@asynccontextmanager
async def backup_node(
    directory: Path, target: Path | str, credentials: Mapping[str, str] | None = None
) -> AsyncIterator[BackupNode]:
    async with open_pool(directory) as storage:
        yield BackupNode(storage, str(target), credentials or {})
