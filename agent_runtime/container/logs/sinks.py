"""Configure the sink of a remote log driver, with the tag and the fields that Docker sends for a container."""

from collections.abc import Mapping
from datetime import UTC, datetime

from pyswarm.agent_runtime.bundle.spec_inputs import argv_of
from pyswarm.agent_runtime.container.logs.fluentd import FluentdSink
from pyswarm.agent_runtime.container.logs.gelf import GelfSink
from pyswarm.agent_runtime.container.logs.journal import JournalSink, field_name
from pyswarm.agent_runtime.container.logs.relay import Sink
from pyswarm.agent_runtime.container.logs.splunk import SplunkSink
from pyswarm.agent_runtime.container.logs.syslog import SyslogSink
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.common.specs.log_settings import FLUENTD, GELF, JOURNALD, SYSLOG, LogSettings, tag_of
from pyswarm.common.values.container_name import container_name


def sink_for(record: ContainerRecord, settings: LogSettings, attributes: dict[str, str]) -> Sink:
    """Return the sink of a remote log driver. `attributes`: the labels and variables that the log options select."""
    tag = tag_of(
        settings.tag,
        container_id=record.id,
        name=container_name(record.id, record.config),
        image_id=record.created.image_id,
        image=record.config.image,
    )
    if settings.driver == SYSLOG:
        return SyslogSink(settings, tag)
    if settings.driver == JOURNALD:
        return JournalSink(_journal_fields(record, attributes, tag))
    if settings.driver == GELF:
        return GelfSink(settings, _gelf_fields(record, attributes, tag))
    if settings.driver == FLUENTD:
        identity = {"container_id": record.id, "container_name": f"/{container_name(record.id, record.config)}"}
        return FluentdSink(settings, tag, {**attributes, **identity})
    assert settings.splunk is not None, f"{settings.driver} is not a remote log driver"
    return SplunkSink(settings.splunk, tag, attributes)


def _journal_fields(record: ContainerRecord, attributes: Mapping[str, str], tag: str) -> dict[str, str]:
    return {
        **{field_name(name): value for name, value in attributes.items() if field_name(name)},
        "CONTAINER_ID": record.id[:12],
        "CONTAINER_ID_FULL": record.id,
        "CONTAINER_NAME": container_name(record.id, record.config),
        "CONTAINER_TAG": tag,
        "SYSLOG_IDENTIFIER": tag,
        "IMAGE_NAME": record.config.image,
    }


def _gelf_fields(record: ContainerRecord, attributes: Mapping[str, str], tag: str) -> dict[str, object]:
    return {
        **{name if name.startswith("_") else f"_{name}": value for name, value in attributes.items()},
        "_container_id": record.id,
        "_container_name": container_name(record.id, record.config),
        "_image_id": record.created.image_id,
        "_image_name": record.config.image,
        "_command": " ".join(argv_of(record.config, record.created.image)),
        "_tag": tag,
        "_created": datetime.fromtimestamp(record.created.created_at, UTC).isoformat().replace("+00:00", "Z"),
    }
