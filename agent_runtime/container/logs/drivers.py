"""Log drivers: select and configure the target for a container's output."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from urllib.parse import quote_plus

from pyswarm.agent_runtime.container.logs.file import MAX_CHUNK_BYTES, ContainerLog
from pyswarm.agent_runtime.container.logs.relay import Relay
from pyswarm.agent_runtime.container.logs.taps import Taps
from pyswarm.agent_runtime.container.record import ContainerRecord, copy_of
from pyswarm.common.specs.log_settings import (
    JSON_FILE,
    NONE,
    READABLE,
    LogSettings,
    log_settings,
    with_defaults,
)
from pyswarm.common.values.patterns import name_matches
from pyswarm.proto.model.spec import LogDriver
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

_DEFAULT_SETTINGS = log_settings(LogDriver("", {}))


class DiscardTarget:
    """The target of the driver `none`: reads the output, so that the container never blocks, and discards it."""

    def __init__(self) -> None:
        self.taps = Taps()

    def take(self, pipe: int, stream: str, now: float) -> int:
        data = os.read(pipe, MAX_CHUNK_BYTES)
        self.append(data, stream, now)
        return len(data)

    def append(self, data: bytes, stream: str, _now: float, /) -> None:
        self.taps.publish(stream, data)

    def wants_more(self, _resume: Callable[[], None], /) -> bool:
        return True

    def close(self) -> None:
        self.taps.close()


def with_default_log_driver(config: pb.ContainerConfig, default: LogDriver) -> pb.ContainerConfig:
    """Return a new container's config with the node's default log driver and options merged in."""
    if default.name in ("", JSON_FILE) and not default.options:
        return config
    merged = with_defaults(LogDriver(config.log_driver.name, dict(config.log_driver.options)), default)
    config = copy_of(config)
    config.log_driver.CopyFrom(types.LogDriver(name=merged.name, options=merged.options))
    return config


def settings_of(config: pb.ContainerConfig) -> LogSettings:
    """Return a container's log settings. Raises InvalidArgument."""
    if not config.HasField("log_driver"):
        return _DEFAULT_SETTINGS
    return log_settings(LogDriver(config.log_driver.name, dict(config.log_driver.options)))


def target_for(
    record: ContainerRecord, directory: Path, tasks: asyncio.TaskGroup
) -> ContainerLog | Relay | DiscardTarget:
    """Return the target for a container's output; `directory` is used for locally stored logs."""
    settings = settings_of(record.config)
    if settings.driver in READABLE:
        return _files(settings, directory, tasks)
    if settings.driver == NONE:
        return DiscardTarget()
    from pyswarm.agent_runtime.container.logs.sinks import sink_for  # most nodes have no remote log driver

    sink = sink_for(record, settings, _extra_attributes(record, settings))
    return Relay(record.id, sink, settings, tasks, _files(settings, directory, tasks) if settings.is_readable else None)


def _files(settings: LogSettings, directory: Path, tasks: asyncio.TaskGroup) -> ContainerLog:
    return ContainerLog(
        directory,
        max_file_bytes=settings.max_file_bytes,
        max_files=settings.max_files,
        line_overhead_bytes=settings.line_overhead_bytes,
        compression_tasks=tasks if settings.compresses_rotated_files else None,
    )


def details_of(record: ContainerRecord) -> str:
    """Return the labels and variables selected by the log options, in the format of `docker logs --details`."""
    attributes = _extra_attributes(record, settings_of(record.config))
    return ",".join(f"{quote_plus(name)}={quote_plus(value)}" for name, value in sorted(attributes.items()))


def _extra_attributes(record: ContainerRecord, settings: LogSettings) -> dict[str, str]:
    env = dict(entry.partition("=")[::2] for entry in (*record.created.image.get("Env", ()), *record.config.env))
    labels = _selected(record.labels, settings.labels, settings.labels_regex)
    return labels | _selected(env, settings.env, settings.env_regex)


def _selected(values: Mapping[str, str], names: Sequence[str], regex: str) -> dict[str, str]:
    return {name: value for name, value in values.items() if name in names or (regex and name_matches(regex, name))}
