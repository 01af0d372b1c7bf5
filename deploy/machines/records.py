"""The local record of each deployment: a directory with the desired state, the options and the package.

Its only secret is the ssh key, if `up` generated one. The actual state is always read from the provider and the
cluster.
"""

import os
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeVar

import msgspec

from pyswarm.cli.settings import give_to_home_owner
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.deploy.machines.artefacts import stored_path
from pyswarm.deploy.machines.interface import DeployError, DesiredCluster, Options

T = TypeVar("T")

_NAME = re.compile(r"[a-z](?:-?[a-z0-9]){0,23}")
_NAME_CHARACTERS_MAX = 24
_FILE = "deployment.json"
_FORMAT = 1


@dataclass(frozen=True)
class DeploymentRecord:
    provider: str
    wish: DesiredCluster
    """The desired cluster; `wish` is its key in the stored JSON. Use `desired` and `with_desired` instead."""
    options: Options
    cluster_id: str = ""
    """Empty until a cluster exists. Once set, no second cluster is created and other clusters' nodes are ignored."""
    format: int = _FORMAT
    node_ids: Mapping[str, str] = field(default_factory=dict)
    """By machine id, for machines that were joined through their shells."""

    @property
    def desired(self) -> DesiredCluster:
        return self.wish

    def with_desired(self, desired: DesiredCluster) -> "DeploymentRecord":
        return replace(self, wish=desired)


def deployments_directory() -> Path:
    if override := os.environ.get("PYSWARM_DEPLOYMENTS"):
        return Path(override).absolute()
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state").absolute() / "pyswarm/deployments"


def directory_of(name: str) -> Path:
    if len(name) > _NAME_CHARACTERS_MAX or not _NAME.fullmatch(name):
        raise DeployError(
            f"invalid deployment name {name[:80]!r}",
            remedy="Use up to 24 lowercase letters and digits, with single hyphens between them; start with a letter.",
        )
    return deployments_directory() / name


def names() -> list[str]:
    return sorted(file.parent.name for file in deployments_directory().glob(f"*/{_FILE}"))


def read(directory: Path) -> DeploymentRecord | None:
    record = read_file(directory / _FILE, DeploymentRecord)
    if record is not None and record.format != _FORMAT:
        raise DeployError(f"{directory} was written by a later version", remedy="Use that version of pyswarm.")
    return _relocated(record, directory) if record else None


def _relocated(record: DeploymentRecord, directory: Path) -> DeploymentRecord:
    """Find the key and the package of a directory that was copied from another machine: their paths are absolute."""
    key = Path(record.options.text("ssh-key"))
    if not os.path.exists(key) and (directory / key.name).is_file():
        record = replace(record, options=Options({**record.options.values, "ssh-key": (str(directory / key.name),)}))
    artefact = record.desired.artefact
    if artefact and artefact.file and not os.path.exists(artefact.file):
        copy = stored_path(artefact, directory)
        if copy.is_file():
            record = record.with_desired(replace(record.desired, artefact=replace(artefact, path=str(copy))))
    return record


def existing(name: str | None) -> DeploymentRecord:
    """Return the named deployment's record. Without a name, return the only deployment's record."""
    all_names = names()
    if name is None and len(all_names) > 1:
        raise DeployError(f"there are several deployments: {', '.join(all_names)}", remedy="Choose one with --name.")
    name = next(iter(all_names), None) if name is None else name
    if name is not None and (record := read(directory_of(name))):
        return record
    raise DeployError(
        f"there is no deployment{f' {name}' if name else ''} in {deployments_directory()}",
        remedy=f"Existing deployments: {', '.join(all_names)}." if all_names else "`pyswarm deploy up` creates one.",
    )


def write(directory: Path, record: DeploymentRecord) -> None:
    write_file(directory / _FILE, record)


def read_file(file: Path, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeError) as error:
        raise DeployError(f"{file} is damaged: {error}", remedy="Repair it, or restore it from a backup.") from error


def write_file(file: Path, content: object) -> None:
    atomic_write(file, msgspec.json.format(msgspec.json.encode(content)), sync=Sync.CONTENT, mode=0o600)


@contextmanager
def locked(directory: Path, *, expected: DeploymentRecord | None) -> Iterator[None]:
    """Lock the deployment against other commands, and check that its record is still `expected`.

    A directory without a record is removed on exit.
    """
    import fcntl  # not at the top: `pyswarm deploy --help` works on Windows too

    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    busy = DeployError(f"another command is changing {directory.name}", remedy="Try again when it has finished.")
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise busy from None
        try:
            if read(directory) != expected:
                raise busy
            yield
        finally:
            if not (directory / _FILE).exists():
                shutil.rmtree(directory)
            else:
                for path in directory.rglob("*"):
                    give_to_home_owner(path)
    finally:
        os.close(descriptor)


def forget(directory: Path) -> None:
    """Delete the record. Call this while the deployment is `locked`."""
    (directory / _FILE).unlink()
