"""Secrets and configs of this node's tasks: contents in memory as managers sent them, files on a tmpfs for containers.

They are never written to disk. The tmpfs outlives this process, so that a task which was accepted before a restart can
be started after it with no manager reachable; it is removed when the node leaves its cluster.

    <directory>/                  tmpfs, 0700
        <task id>/<n>             the n-th file of a task, with the owner and mode it asked for
        <task id>/in-place-<n>/   a directory of the container in which files are replaced, with all its files
        <task id>/variable-<n>    the value of its n-th secret variable, which the runtime reads; it is not mounted
        <task id>/of-<name>/      the same for each of its init containers and sidecars

Contents that are templates are filled in for each task.

A bind mount of a file keeps the original inode, even if another file is renamed to its name. So a file that is to be
replaced is mounted with its directory: the container then sees a rename immediately and atomically. For a directory in
which files are also added and removed, see dynamic_directory.py.
"""

import asyncio
import os
import posixpath
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from urllib.parse import quote

from pyswarm.common.atomic_file import Sync, atomic_write, open_atomic
from pyswarm.common.log import get_logger
from pyswarm.common.node.probes.id_map import in_user_namespace, last_mapped_id
from pyswarm.common.rules.node_support.rootless import check_ids
from pyswarm.common.specs.storage.in_place_directories import dynamic_directory, in_place_directories
from pyswarm.common.specs.variable_expansion import check_variable_value
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.model.confinement import USER_NAMESPACE_IDS
from pyswarm.proto.model.spec import (
    ContainerSpec,
    Mount,
    SecretReference,
    files_of,
    replaced_files,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.commands import run_command
from pyswarm.worker.secrets.dynamic_directory import is_published, publish
from pyswarm.worker.secrets.payloads import PayloadStore, Reference

log = get_logger(__name__)


class SecretFiles(PayloadStore):
    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory
        self._is_ready = False
        self._mount_lock = asyncio.Lock()

    async def write(
        self, task_id: str, spec: ContainerSpec, values: Mapping[str, str], *, container: str = ""
    ) -> tuple[Mount, ...]:
        """Write a container's files and return their mounts. Idempotent.

        `values` are for templates; the placeholders in `spec` are already filled in. `container` is the name of an init
        container or sidecar, and "" for the task's main container.

        Raises:
            Unavailable: the content of a secret or config has not been received.
            NotFound, InvalidArgument: a template refers to something that the task does not have.
            InvalidArgument: a secret cannot be the value of a variable.
            OSError: the tmpfs is out of memory.
        """
        if not spec.secrets and not spec.configs:
            return ()
        await self._ready()
        return await self.run_file_operation(
            spec, partial(self._write, self._container_directory(task_id, container), spec, values)
        )

    def variables(self, task_id: str, spec: ContainerSpec, *, container: str = "") -> list[pb.SecretVariable]:
        """Return a container's secret variables, with the paths to which `write` writes their values."""
        return [
            pb.SecretVariable(name=reference.variable, path=str(self._container_directory(task_id, container) / name))
            for name, reference in _variables(spec)
        ]

    def _container_directory(self, task_id: str, container: str) -> Path:
        # The managers validate the name; quoting keeps even an invalid one inside the task's directory.
        return self._directory / task_id / (f"of-{quote(container, safe='')}" if container else "")

    def _write(self, directory: Path, spec: ContainerSpec, values: Mapping[str, str]) -> tuple[Mount, ...]:
        dynamic = dynamic_directory(spec)
        # Files are numbered without those of the dynamic directory, whose count changes.
        references = [ref for ref in files_of(spec) if posixpath.dirname(ref.path) != dynamic]
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        shared = _shared_directories(spec)
        content_of = partial(self.render, spec, values)
        for name, secret in _variables(spec):
            if not (directory / name).exists():
                value = content_of(secret)
                check_variable_value(secret.variable, value, source=f"secret {secret.secret_name}")
                atomic_write(directory / name, value, sync=Sync.NONE, mode=0o400)
        for name in shared.values():
            (directory / name).mkdir(exist_ok=True)
            (directory / name).chmod(0o755)
        if dynamic and not is_published(directory / shared[dynamic]):
            self._publish(directory / shared[dynamic], dynamic, spec, values)
        mounts = []
        for number, reference in enumerate(references):
            parent = posixpath.dirname(reference.path)
            if parent in shared:
                self._ensure_file(
                    directory / shared[parent] / posixpath.basename(reference.path), reference, content_of
                )
            else:
                mounts.append(self._ensure_file(directory / str(number), reference, content_of))
        mounts += [_bind_mount(directory / name, parent) for parent, name in shared.items()]
        return tuple(mounts)

    def replace(
        self, task_id: str, spec: ContainerSpec, values: Mapping[str, str], *, container: str = ""
    ) -> tuple[str, ...]:
        """Replace a container's outdated files; return the signals to send to it.

        A file whose content has not arrived, or cannot be rendered, stays unchanged, and in a dynamic directory so do
        all the others. Raises OSError if the tmpfs is out of memory.
        """
        shared = _shared_directories(spec)
        signals: dict[str, None] = {}
        dynamic = dynamic_directory(spec)
        # One reference stands for the whole dynamic directory.
        targets = {dynamic if posixpath.dirname(ref.path) == dynamic else ref.path: ref for ref in replaced_files(spec)}
        for target, reference in targets.items():
            parent, name = posixpath.split(reference.path)
            directory = self._container_directory(task_id, container) / shared[parent]
            try:
                if parent == dynamic:
                    is_changed = is_published(directory) and self._publish(directory, dynamic, spec, values)
                else:
                    is_changed = _replace_file(directory / name, self.render(spec, values, reference), reference)
            except Unavailable:
                continue
            except SwarmError as error:
                log.error(
                    "failed to render a secret or config; keeping the old file",
                    task=task_id,
                    file=target,
                    reason=error.message,
                )
                continue
            if is_changed and reference.file.signal:
                signals[reference.file.signal] = None
        return tuple(signals)

    def _publish(self, directory: Path, target: str, spec: ContainerSpec, values: Mapping[str, str]) -> bool:
        """Update the dynamic directory that the container has at `target`; return whether it changed."""
        references = {
            posixpath.basename(ref.path): ref for ref in files_of(spec) if posixpath.dirname(ref.path) == target
        }
        contents = {name: self.render(spec, values, reference) for name, reference in references.items()}
        return publish(
            directory,
            contents,
            lambda path: _write_atomically(path, contents[path.name], references[path.name], directory),
        )

    def remove(self, task_id: str) -> None:
        """Remove a task's files. A container that still has them mounted keeps seeing them."""
        shutil.rmtree(self._directory / task_id, ignore_errors=True)

    async def remove_everything(self) -> None:
        """Forget all contents and unmount the tmpfs, when the node leaves its cluster."""
        self.keep_only({})
        if self._directory.is_mount():
            await run_command("umount", "--lazy", str(self._directory))
        self._is_ready = False

    def _ensure_file(self, path: Path, reference: Reference, content_of: Callable[[Reference], bytes]) -> Mount:
        # An existing file is complete, because it was renamed into place.
        if not path.exists():
            _write_atomically(path, content_of(reference), reference, path.parent)
        return _bind_mount(path, reference.path)

    async def _ready(self) -> None:
        if self._is_ready:
            return
        # Mounting twice would hide the files that were written to the first mount.
        async with self._mount_lock:
            self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
            if not self._directory.is_mount():
                await self._mount()
            self._is_ready = True

    async def _mount(self) -> None:
        options = "mode=0700,nosuid,nodev"
        if in_user_namespace():
            log.info("secrets may be swapped out: preventing it needs root")
            await run_command("mount", "-t", "tmpfs", "-o", options, "pyswarm-secrets", str(self._directory))
            return
        try:
            await run_command(
                "mount", "-t", "tmpfs", "-o", f"{options},noswap", "pyswarm-secrets", str(self._directory)
            )
        except OSError:
            # Before Linux 6.4, a tmpfs cannot be excluded from swap.
            log.warning("secrets may be swapped out: this kernel cannot prevent it")
            await run_command("mount", "-t", "tmpfs", "-o", options, "pyswarm-secrets", str(self._directory))


def _variables(spec: ContainerSpec) -> list[tuple[str, SecretReference]]:
    """Return the secrets that are variables, each with the name of its file here."""
    return [(f"variable-{number}", secret) for number, secret in enumerate(spec.secrets) if secret.variable]


def _shared_directories(spec: ContainerSpec) -> Mapping[str, str]:
    """Return the container directories in which files are replaced, with their names on the tmpfs."""
    directories = sorted(in_place_directories(spec))
    return {parent: f"in-place-{number}" for number, parent in enumerate(directories)}


def _bind_mount(source: Path, target: str) -> Mount:
    return Mount(type=MountType.BIND, source=str(source), target=target, read_only=True)


def _replace_file(path: Path, content: bytes, reference: Reference) -> bool:
    if not path.exists() or path.read_bytes() == content:
        return False
    _write_atomically(path, content, reference, path.parent)
    return True


def _write_atomically(path: Path, content: bytes, reference: Reference, directory: Path) -> None:
    check_ids(f"the file {path.name}", int(reference.file.uid), int(reference.file.gid), last_id=last_mapped_id())
    # The directory is root's, unless the runtime has given it to the root of a user namespace because the kernel cannot
    # map the IDs of a tmpfs.
    first_id = directory.stat().st_uid & ~(USER_NAMESPACE_IDS - 1)
    with open_atomic(path, sync=Sync.NONE, mode=0o600, temporary=path.with_name(f".{path.name}.new")) as file:
        file.write(content)
        # Set the owner first: changing it clears the set-id bits.
        os.fchown(file.fileno(), first_id + int(reference.file.uid), first_id + int(reference.file.gid))
        os.fchmod(file.fileno(), reference.file.mode)
