"""Docker's container list: apply its filters and build its rows (pure)."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from pyswarm.common.docker_api.container_networks_mounts import (
    all_exposed_ports,
    mounts_json,
    networks_json,
    open_ports,
)
from pyswarm.common.docker_api.container_state import STATES, UP, ContainerView, status_text
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.image_list import find_image, has_name_or_id
from pyswarm.common.rules.names.container_references import container_candidate
from pyswarm.common.rules.names.reference_resolution import any_refers_to, resolve, service_in
from pyswarm.common.values.container_name import TASK_LABEL, container_name
from pyswarm.common.values.image_reference import without_digest
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2

Json = dict[str, Any]
Images = Mapping[str, pb.Image]
"""Images by id, including their details."""

FILTERS: Final = (
    "ancestor", "before", "exited", "expose", "health", "id", "isolation", "is-task", "label", "name", "network",
    "publish", "since", "status", "volume",
)  # fmt: skip
NEED_IMAGES: Final = ("ancestor", "expose", "label", "label!")
NEED_WORKER: Final = ("expose", "network", "publish")
"""The filters that read the images' details, and those that read the worker's records."""
_HEALTH_STATES: Final = ("starting", "healthy", "unhealthy", "none")
_NO_IMAGE: Final = pb.Image()


def filter_containers(
    containers: Sequence[ContainerView], images: Images, filters: Filters, *, include_all: bool
) -> list[ContainerView]:
    """Return the containers that match the filters: only running ones, unless `include_all` or a status is given.

    Raises InvalidArgument, and NotFound for a container that `before` or `since` names.
    """
    tests = [_PREDICATES[key](filters, containers, images) for key in filters.by_key if key in _PREDICATES]
    include_all = include_all or "status" in filters
    return [item for item in containers if (include_all or item.state in UP) and all(test(item) for test in tests)]


def list_json(
    containers: Iterable[ContainerView],
    images: Images,
    *,
    now: float,
    version: tuple[int, int],
    written: Mapping[str, int] | None = None,
) -> list[Json]:
    """Return the list's rows. If sizes were requested, `written` has the writable layers' bytes by runtime id."""
    rows = []
    is_current_name: dict[tuple[str, str], bool] = {}
    for record in containers:
        container = record.container
        image = images.get(container.image_id, _NO_IMAGE)
        reference = container.config.image
        key = (reference, container.image_id)
        if key not in is_current_name:
            # A tag that has moved to another image would mislead; a digest cannot move.
            is_current_name[key] = "@" in reference or has_name_or_id(image, reference)
        row = _row(record, image.details, reference if is_current_name[key] else container.image_id, now, version)
        if written is not None:
            row["SizeRw"] = written.get(container.id, 0)
            row["SizeRootFs"] = row["SizeRw"] + image.details.unpacked_bytes
        rows.append(row)
    return rows


def _row(record: ContainerView, image: pb.ImageDetails, reference: str, now: float, version: tuple[int, int]) -> Json:
    container, state = record.container, record.state
    is_up = state in ("running", "paused")
    return {
        "Id": record.id,
        "Names": [f"/{record.name}"],
        "Image": reference,
        "ImageID": container.image_id,
        "Command": " ".join(f"'{word}'" if " " in word else word for word in container.command),
        "Created": int(container.created_at),
        "Ports": _ports(open_ports(record, image.exposed_ports)) if is_up else [],
        "Labels": {**image.labels, **container.config.labels},
        "State": state,
        "Status": status_text(container, state, now),
        "HostConfig": {"NetworkMode": record.network_mode},
        "NetworkSettings": {"Networks": networks_json(record, version, is_up=is_up)},
        "Mounts": mounts_json(container),
    }


def _ports(ports: Mapping[str, Sequence[tuple[str, int]]]) -> list[Json]:
    entries = []
    for key, published in ports.items():
        number, _, protocol = key.partition("/")
        if private := whole_number(number, maximum=65535):  # an image's ExposedPorts may be malformed
            port = {"PrivatePort": private, "Type": protocol}
            entries += [{"IP": address, "PublicPort": public, **port} for address, public in published] or [port]
    return entries


def labels_of(record: ContainerView, images: Images) -> dict[str, str]:
    return {**images.get(record.container.image_id, _NO_IMAGE).details.labels, **record.container.config.labels}


_Predicate = Callable[[ContainerView], bool]


def _status(filters: Filters, *_: object) -> _Predicate:
    for value in filters.values("status"):
        if value not in STATES:
            raise InvalidArgument(f"Invalid filter 'status={value}'", remedy=f"Valid values: {', '.join(STATES)}.")
    return lambda record: filters.exact("status", record.state)


def _health(filters: Filters, *_: object) -> _Predicate:
    for value in filters.values("health"):
        if value not in _HEALTH_STATES:
            raise InvalidArgument(
                f"Unrecognised filter value for health: {value}", remedy=f"Use {', '.join(_HEALTH_STATES)}."
            )
    return lambda record: filters.exact("health", record.container.health.status or "none")


def _exited(filters: Filters, *_: object) -> _Predicate:
    codes = {whole_number(value, maximum=2**31) for value in filters.values("exited")}
    if None in codes:
        raise InvalidArgument(f"Invalid filter 'exited={','.join(filters.values('exited'))}'", remedy="Give a number.")
    return lambda record: record.state == "exited" and record.container.exit_code in codes


def _is_task(filters: Filters, *_: object) -> _Predicate:
    expected = filters.flag("is-task")
    return lambda record: (TASK_LABEL in record.container.config.labels) == expected


def _ancestor(filters: Filters, _: Sequence[ContainerView], images: Images) -> _Predicate:
    """Match containers of an image or its descendants: the images whose layers start with all of its layers."""
    ancestors = [find_image(value, images.values()) for value in filters.values("ancestor")]
    top_layers = {chain for image in ancestors for chain in image.details.chains[-1:]}
    ids = {image.id for image in ancestors} | {
        id for id, item in images.items() if top_layers & {*item.details.chains[:-1]}
    }
    # An image that a task pulled as TAG@DIGEST is not stored under the tag.
    unknown = {value for value, image in zip(filters.values("ancestor"), ancestors, strict=True) if not image.id}
    return lambda item: item.container.image_id in ids or without_digest(item.container.config.image) in unknown


def _created_filter(key: str, sign: int) -> Callable[[Filters, Sequence[ContainerView], Images], _Predicate]:
    def test(filters: Filters, containers: Sequence[ContainerView], _: Images) -> _Predicate:
        bound = max(sign * _find_container(containers, name).container.created_at for name in filters.values(key))
        return lambda record: sign * record.container.created_at > bound

    return test


def _find_container(containers: Sequence[ContainerView], name: str) -> ContainerView:
    candidates = [(item, container_candidate(item.container)) for item in containers]
    match = resolve(name, [c._replace(name=item.name) if item.is_standalone else c for item, c in candidates])
    if match is None:
        raise NotFound(f"No such container: {name}", remedy="Give its name, or a unique prefix of its ID.")
    return next(item for item in containers if item.container.id == match.id)


def _id(filters: Filters, *_: object) -> _Predicate:
    prefixes = tuple(value.removeprefix("^") for value in filters.values("id"))
    return lambda record: record.container.id.startswith(prefixes) or record.id.startswith(prefixes)


def _name(filters: Filters, *_: object) -> _Predicate:
    references = [value for value in filters.values("name") if service_in(value)]
    return lambda record: (
        filters.pattern("name", *_spellings(record)) or any_refers_to(references, container_candidate(record.container))
    )


def _spellings(record: ContainerView) -> list[str]:
    """A container that shows Compose's name still matches its task's."""
    own = record.name if record.is_standalone else container_name(record.container.id, record.container.config)
    return [prefix + name for name in {record.name, own} for prefix in ("", "/")]


def _volume(filters: Filters, *_: object) -> _Predicate:
    def test(record: ContainerView) -> bool:
        mounts = (entry.mount for entry in record.container.mounts if entry.mount.type != types_pb2.TMPFS)
        return filters.exact("volume", *(text for mount in mounts for text in (mount.source, mount.target)))

    return test


def _network(filters: Filters, *_: object) -> _Predicate:
    return lambda record: any(
        filters.exact("network", link.network_name) or filters.prefix("network", link.network_id)
        for link in record.standalone.links
    )


def _expose(filters: Filters, _: Sequence[ContainerView], images: Images) -> _Predicate:
    matches = _port_matcher("expose", filters.values("expose"))

    def test(record: ContainerView) -> bool:
        keys = all_exposed_ports(record, images.get(record.container.image_id, _NO_IMAGE).details.exposed_ports)
        ports = (key.partition("/") for key in keys)
        return record.state in UP and any(matches(whole_number(n, maximum=65535) or 0, kind) for n, _, kind in ports)

    return test


def _publish(filters: Filters, *_: object) -> _Predicate:
    matches = _port_matcher("publish", filters.values("publish"))
    return lambda record: any(matches(port.host_port, port.protocol or "tcp") for port in record.standalone.ports)


def _port_matcher(key: str, values: Collection[str]) -> Callable[[int, str], bool]:
    ranges = []
    for value in values:
        numbers, _, protocol = value.partition("/")
        low, dash, high = numbers.partition("-")
        first, last = whole_number(low, maximum=65535), whole_number(high if dash else low, maximum=65535)
        if first is None or last is None:
            raise InvalidArgument(f"Invalid filter '{key}={value}'", remedy="Write PORT[-LAST][/PROTOCOL].")
        ranges.append((range(first, last + 1), protocol or "tcp"))
    return lambda port, kind: any(port in ports and kind == protocol for ports, protocol in ranges)


_PREDICATES: Final[Mapping[str, Callable[[Filters, Sequence[ContainerView], Images], _Predicate]]] = {
    "ancestor": _ancestor,
    "before": _created_filter("before", -1),
    "since": _created_filter("since", 1),
    "exited": _exited,
    "expose": _expose,
    "publish": _publish,
    "health": _health,
    "is-task": _is_task,
    "network": _network,
    "status": _status,
    "volume": _volume,
    "id": _id,
    "name": _name,
    "label": lambda filters, _, images: lambda record: filters.labels(labels_of(record, images)),
}
"""The predicate factory for each filter. `isolation` has only one value on Linux, so it matches everything."""
