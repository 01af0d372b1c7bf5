"""The immutable record of a container, and what can be derived from it. No I/O.

`lifecycle.py` defines the transitions from one record to the next.
"""

import re
import signal
from collections.abc import Collection
from enum import Enum, auto
from hashlib import sha256
from typing import Any, TypeVar

import msgspec
from google.protobuf.message import Message

from pyswarm.agent_runtime.bundle.spec_inputs import argv_of
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.agent_runtime.kernel.user_namespace import IdRange
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

M = TypeVar("M", bound=Message)

DEFAULT_GRACE_SECONDS = 10.0
LOST_EXIT_CODE = 255
"""Reported when a container's exit status is lost."""

_ID = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}")


class Phase(Enum):
    """The internal lifecycle phase; the API reports the coarser `state`."""

    CREATED = auto()
    EXITED_EARLY = auto()
    """The container's exit was reported before its start."""
    RUNNING = auto()
    PAUSED = auto()
    ENDING = auto()
    """The main process has exited; its output and exit status are being saved."""
    STOPPED = auto()


class ExitRecord(msgspec.Struct, frozen=True):
    """The spawner's record of the container's exit. `failure` is (operation, errno) if it never reached execve."""

    status: int
    finished_at: float
    failure: tuple[int, int] | None = None


class Exited(msgspec.Struct, frozen=True):
    """The main process's exit: the spawner's record or just the wait status. With neither, exit.json is read."""

    record: ExitRecord | None = None
    status: int | None = None


class ContainerOutcome(msgspec.Struct, frozen=True):
    """How a container ended. `finished_at`: seconds since the epoch."""

    exit_code: int
    finished_at: float
    oom_killed: bool = False
    error: str = ""
    layer_full: bool = False


class PreviousRun(msgspec.Struct, frozen=True):
    """A restartable container's previous run. If a start has failed since, it has that start's exit code and error."""

    started_at: float
    outcome: ContainerOutcome


class MountedImage(msgspec.Struct, frozen=True):
    id: str
    layers: tuple[str, ...]
    untracked: tuple[str, ...] = ()
    """See common/specs/storage/untracked_files.py."""


class Created(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data that is fixed at creation: the request, and the image at that time."""

    created_at: float
    image_id: str
    layers: tuple[str, ...]
    image: dict[str, Any]
    """The image config's `config` object."""
    request: str = ""
    """The `fingerprint` of the requested config, if the record's config may differ from it."""
    anonymous: tuple[str, ...] = ()
    """The generated names of its anonymous volumes, which outlive it."""
    mounted_images: dict[str, MountedImage] = {}
    """The images of its image mounts, by the mounts' `source`."""
    first_id: int = 0
    """The node's ID for root of its user namespace; 0 if it has none."""

    @property
    def image_ids(self) -> tuple[str, ...]:
        """The ids of its own image and of those that it mounts."""
        return (self.image_id, *[image.id for image in self.mounted_images.values()])


class ContainerRecord(msgspec.Struct, frozen=True):
    id: str
    config: pb.ContainerConfig
    created: Created
    process: ProcessId | None = None
    started_at: float = 0.0
    exited: Exited | None = None
    outcome: ContainerOutcome | None = None
    limits: types.Resources | None = None
    """The limits set by the latest update; None if those of the request still apply."""
    tuning: types.Tuning | None = None
    """The tuning set by the latest update; None if that of the request still applies."""
    paused: bool = False
    paused_by_user: bool = False
    """The latest pause was not the freeze of a backup."""
    oom_kills: int = 0
    health: pb.ContainerHealth | None = None
    """The last reported health; None if the container has no health check."""
    previous_run: PreviousRun | None = None
    was_stopped: bool = False
    """A stop of this restartable container was requested during this run."""
    mounts: tuple[pb.EffectiveMount, ...] = ()
    etc_directory: str = ""
    """The directory with its /etc/hosts, /etc/hostname and /etc/resolv.conf, once it has been started."""
    apparmor_profile: str = ""
    """The profile that the latest start applied."""
    has_files: bool = False
    """Its writable layer has a replica's files, which were neither passed on, set aside nor discarded."""
    adopted_volumes: frozenset[str] = frozenset()
    """The names that its anonymous volumes have got since its creation. It goes on using them."""

    @property
    def ids(self) -> IdRange:
        return IdRange(self.created.first_id)

    def matches_request(self, config: pb.ContainerConfig) -> bool:
        return fingerprint(config) == self.created.request if self.created.request else config == self.config

    def needs_durable_volume(self, name: str) -> bool:
        """Return whether a volume of this container must survive a power failure. A private volume has no name."""
        return bool(name) and not (self.config.volatile and name in self.created.anonymous)

    def writes_to(self, volume_names: Collection[str]) -> bool:
        return not self.adopted_volumes.isdisjoint(volume_names) or any(
            mount.type == types.VOLUME and not mount.read_only and mount.source in volume_names
            for mount in self.config.mounts
        )

    @property
    def last_run(self) -> PreviousRun | None:
        """Return the most recent run, to be stored as `previous_run`. The container must not be running."""
        if self.outcome is None or (self.previous_run is not None and self.process is None):
            return self.previous_run
        return PreviousRun(self.started_at, self.outcome)

    @property
    def closes_stdin(self) -> bool:
        """Whether stdin is closed when the attached client's input ends. Never true for a terminal."""
        config = self.config
        return config.restartable and config.open_stdin and config.stdin_once and not config.tty

    @property
    def current_config(self) -> pb.ContainerConfig:
        """The requested config, with the current limits."""
        if self.limits is None:
            return self.config
        config = copy_of(self.config)
        config.limits.CopyFrom(self.limits)
        if self.tuning is not None:
            config.tuning.CopyFrom(self.tuning)
        return config

    @property
    def labels(self) -> dict[str, str]:
        """The container's labels merged over the image's, without the image's ownership labels (`pyswarm.…`)."""
        inherited = self.created.image.get("Labels") or {}
        image_labels = {name: str(value or "") for name, value in inherited.items() if not name.startswith("pyswarm.")}
        return {**image_labels, **self.config.labels}

    @property
    def current_limits(self) -> types.Resources:
        return self.config.limits if self.limits is None else self.limits

    @property
    def is_alive(self) -> bool:
        """Whether the container is running or paused: its main process was started and has not ended."""
        return self.process is not None and self.outcome is None

    @property
    def phase(self) -> Phase:
        if self.outcome is not None:
            return Phase.STOPPED
        if self.process is None:
            return Phase.CREATED if self.exited is None else Phase.EXITED_EARLY
        if self.exited is not None:
            return Phase.ENDING
        return Phase.PAUSED if self.paused else Phase.RUNNING

    @property
    def state(self) -> "pb.ContainerState.ValueType":
        if self.outcome is not None:
            return pb.STOPPED
        if self.process is None:
            return pb.CREATED
        return pb.CONTAINER_PAUSED if self.paused else pb.CONTAINER_RUNNING

    def to_message(self, *, removed: bool = False) -> pb.Container:
        outcome, started_at = self.outcome or ContainerOutcome(0, 0.0), self.started_at
        if self.previous_run is not None and self.process is None:
            outcome, started_at = self.previous_run.outcome, self.previous_run.started_at
        elif self.previous_run is not None and self.outcome is None:
            outcome = ContainerOutcome(0, self.previous_run.outcome.finished_at)
        message = pb.Container(
            id=self.id,
            config=self.config,
            state=self.state,
            pid=self.process.pid if self.is_alive and self.process else 0,
            created_at=self.created.created_at,
            started_at=started_at,
            finished_at=outcome.finished_at,
            exit_code=outcome.exit_code,
            oom_killed=outcome.oom_killed or self.oom_kills > 0,
            layer_full=outcome.layer_full,
            error=outcome.error,
            image_id=self.created.image_id,
            removed=removed,
            limits=self.current_limits,
            health=self.health,
            command=argv_of(self.config, self.created.image),
            mounts=self.mounts,
            was_stopped=self.was_stopped,
            etc_directory=self.etc_directory,
            apparmor_profile=self.apparmor_profile,
            has_files=self.has_files,
            paused_by_user=self.paused and self.paused_by_user,
        )
        if self.tuning is not None:
            message.config.tuning.CopyFrom(self.tuning)
        if self.created.image.get("Labels"):
            message.config.labels.update(self.labels)
        return message

    @property
    def stop_signal(self) -> int:
        if self.config.stop_signal:
            return parse_signal(self.config.stop_signal)
        try:
            return parse_signal(self.created.image.get("StopSignal") or "SIGTERM")
        except InvalidArgument:
            return signal.SIGTERM  # as Docker does: an image's invalid stop signal must not prevent a stop

    @property
    def grace_seconds(self) -> float:
        return self.config.stop_grace_period_seconds or DEFAULT_GRACE_SECONDS


def fingerprint(config: pb.ContainerConfig) -> str:
    return sha256(config.SerializeToString(deterministic=True)).hexdigest()


def copy_of(message: M) -> M:
    copy = type(message)()
    copy.CopyFrom(message)
    return copy


def with_name(config: pb.ContainerConfig, name: str) -> pb.ContainerConfig:
    config = copy_of(config)
    config.name = name
    return config


def with_network(config: pb.ContainerConfig, network: pb.StartContainerInRequest) -> pb.ContainerConfig:
    config = copy_of(config)
    config.network_namespace, config.machines_resolver = network.network_namespace, network.machines_resolver
    config.dns_servers[:], config.extra_hosts[:] = network.dns_servers, network.extra_hosts
    config.link_env[:], config.network_owner = network.link_env, network.network_owner
    return config


def check_id(container_id: str) -> None:
    """Raise InvalidArgument unless the id is valid as a directory and cgroup name."""
    if not _ID.fullmatch(container_id):
        raise InvalidArgument(
            f"invalid container id {container_id!r}",
            remedy="Use 1 to 64 letters, digits, `_`, `.` and `-`, starting with a letter or digit.",
        )


def parse_signal(text: str) -> int:
    """Return the number of `SIGTERM`, `term`, `15`, `SIGRTMIN+3`, `SIGRTMAX-14`. Raises InvalidArgument."""
    name = text.strip().upper().removeprefix("SIG")
    if number := whole_number(name, maximum=signal.NSIG - 1):
        return number
    realtime = signal.SIGRTMAX - signal.SIGRTMIN
    if name.startswith("RTMIN+") and (offset := whole_number(name[6:], maximum=realtime)) is not None:
        return signal.SIGRTMIN + offset
    if name.startswith("RTMAX-") and (offset := whole_number(name[6:], maximum=realtime)) is not None:
        return signal.SIGRTMAX - offset
    member = getattr(signal, f"SIG{name}", None)
    if isinstance(member, signal.Signals):
        return int(member)
    raise InvalidArgument(f"invalid signal {text!r}", remedy="Use a name such as SIGTERM, or a number.")
