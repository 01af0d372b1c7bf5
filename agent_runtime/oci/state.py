"""Container state of `pyswarm-oci`: one directory per container under `--root`, written atomically.

`state.json` describes the container, and `config.json` is a copy of the bundle's at `create`. Two FIFOs connect `start`
to the waiting child: `go`, and `report`, on which the child reports a failed operation. The status is not stored, but
read from the kernel.

Until `state.json` exists, `claim.json` describes what is being created, and the creating process holds a lock on it. A
claim that can be locked was abandoned. It is a POSIX record lock, which children do not inherit.
"""

import fcntl
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from pyswarm.agent_runtime.bundle import runtime_spec
from pyswarm.agent_runtime.bundle.runtime_spec import Spec
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, NotFound

_ID = re.compile(r"[\w+.-]{1,1024}", re.ASCII)


class ProgramStep(msgspec.Struct, frozen=True):
    """A pending operation of the start program, stored so that `start` can explain its failure."""

    call: str
    label: str
    field: str


class Container(msgspec.Struct, frozen=True):
    """A container as it was created. `cgroup` is its path in every hierarchy, relative to the top."""

    id: str
    bundle: str
    rootfs: str
    pid: int
    start_ticks: int
    created: str
    cgroup: str
    owner: str = ""
    scope: str = ""
    """The systemd scope that owns its cgroup, if any."""
    annotations: dict[str, str] = {}
    first_step: int = 0
    steps: tuple[ProgramStep, ...] = ()

    @property
    def process(self) -> ProcessId:
        return ProcessId(self.pid, self.start_ticks)


class StateRoot:
    """The directory of all containers."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @property
    def filters(self) -> Path:
        """Where compiled seccomp filters are kept."""
        return self.path / ".filters"

    def directory(self, container_id: str) -> Path:
        return self.path / container_id

    @contextmanager
    def claim(self, container: Container) -> Iterator[Path]:
        """Reserve an id, and yield its new directory. Raises InvalidArgument, AlreadyExists."""
        if not is_id(container.id):
            raise InvalidArgument(
                f"invalid container id {container.id!r}", remedy="Use letters, digits, `_`, `+`, `-` and `.`."
            )
        self.path.mkdir(parents=True, exist_ok=True, mode=0o711)
        with self._claims_lock():
            try:
                self.directory(container.id).mkdir(mode=0o700)
            except FileExistsError:
                raise AlreadyExists(
                    f"container with id {container.id} already exists", remedy=f"Delete it: `delete {container.id}`."
                ) from None
            fd = os.open(self._claim_file(container.id), os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.write(fd, msgspec.json.encode(container))
        with closing_descriptor(fd):
            yield self.directory(container.id)

    @contextmanager
    def abandoned(self, container_id: str) -> Iterator[Container | None]:
        """Lock an id whose creator was killed, and yield what it was creating. Yields None if it is not abandoned."""
        fd = -1
        if is_id(container_id) and self.directory(container_id).is_dir():
            with self._claims_lock():
                fd = self._take_abandoned(container_id)
        try:
            yield (None if fd < 0 else _decode_claim(container_id, os.pread(fd, os.fstat(fd).st_size, 0)))
        finally:
            if fd >= 0:
                os.close(fd)

    def _take_abandoned(self, container_id: str) -> int:
        """Lock and return the descriptor of an abandoned claim; -1 if there is none."""
        if (self.directory(container_id) / "state.json").exists():
            return -1
        try:
            # If the creator was killed right after making the directory, the claim file does not exist yet.
            fd = os.open(self._claim_file(container_id), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except FileNotFoundError:
            return -1
        try:
            fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(fd)
            return -1
        if (self.directory(container_id) / "state.json").exists():
            os.close(fd)
            return -1  # the creation has just completed
        return fd

    @contextmanager
    def _claims_lock(self) -> Iterator[None]:
        """Briefly exclude other processes from creating or inspecting claims."""
        descriptor = os.open(self.path / ".lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        with closing_descriptor(descriptor):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield

    def _claim_file(self, container_id: str) -> Path:
        return self.directory(container_id) / "claim.json"

    def hooks_started_marker(self, container_id: str) -> Path:
        """A marker file that exists once a hook may have run."""
        return self.directory(container_id) / "hooks-begun"

    def save(self, container: Container) -> None:
        temporary = self.directory(container.id) / "state.json.new"
        temporary.write_bytes(msgspec.json.encode(container))
        temporary.rename(temporary.with_name("state.json"))

    def load(self, container_id: str) -> Container:
        """Return a container's state. Raises NotFound if it does not exist or is still being created."""
        try:
            if not is_id(container_id):
                raise FileNotFoundError
            return msgspec.json.decode((self.directory(container_id) / "state.json").read_bytes(), type=Container)
        except FileNotFoundError:
            raise NotFound(
                f"container does not exist: {container_id}", remedy="`list` shows the existing containers."
            ) from None

    def save_config(self, container_id: str, spec: Spec) -> None:
        (self.directory(container_id) / "config.json").write_bytes(runtime_spec.encode(spec))

    def config(self, container_id: str) -> Spec:
        return runtime_spec.decode((self.directory(container_id) / "config.json").read_bytes())

    def all(self) -> Iterator[Container]:
        if not self.path.is_dir():
            return
        for directory in sorted(self.path.iterdir()):
            try:
                yield self.load(directory.name)
            except NotFound:
                continue  # being created, or deleted concurrently

    def forget(self, container_id: str) -> None:
        shutil.rmtree(self.directory(container_id))

    def go(self, container_id: str) -> Path:
        """The FIFO on which a created container waits. `start` removes it."""
        return self.directory(container_id) / "go"

    def report(self, container_id: str) -> Path:
        return self.directory(container_id) / "report"


def is_id(text: str) -> bool:
    return _ID.fullmatch(text) is not None and not text.startswith(".")


def _decode_claim(container_id: str, content: bytes) -> Container:
    """Decode a claim. An empty or partly written one means that its creator had not created anything else yet."""
    try:
        return msgspec.json.decode(content, type=Container)
    except msgspec.DecodeError:
        return Container(id=container_id, bundle="", rootfs="", pid=0, start_ticks=0, created="", cgroup="")
