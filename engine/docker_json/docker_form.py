"""A service's spec as the Docker API shows it: without pyswarm-only fields, and as the client sent it.

Docker omits defaults that were not sent, and echoes fields that have no effect. pyswarm's specs cannot distinguish a
default from an explicit value, so `AsSent` stores that difference and nothing else of a request.
"""

import hashlib
from collections.abc import Iterator
from functools import lru_cache
from itertools import filterfalse
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.cluster.service_json import spec_json
from pyswarm.common.docker_api.cluster.template_json import CONTAINER_EXTENSIONS, template_json
from pyswarm.common.docker_api.shown_ids import built_in_id
from pyswarm.common.specs.storage.replica_volumes import without_added_volumes
from pyswarm.proto.model.networks import BUILT_IN, PROXY_NETWORK_ID
from pyswarm.proto.model.objects import AS_SENT_BYTES_MAX, AsSent
from pyswarm.proto.model.spec import ConfigReference, Mount, SecretReference, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import MountType

_PYSWARM_TEMPLATE_FIELDS: Final = (
    *(f"ContainerSpec.{name}" for name in (*CONTAINER_EXTENSIONS, "Healthcheck.Headers")),
    *(f"ContainerSpec.Mounts.{name}" for name in ("Exclusive", "SingleNode", "CreateSubpath")),
    *(f"ContainerSpec.Mounts.{name}" for name in ("Writable", "SeedImage", "MergeImage")),
    *("MainContainer", "Companions", "FSGroup", "OneOff"),
    *(f"Networks.{name}" for name in ("ReadyAliases", "TaskAliases", "PortMap")),
    *(f"Placement.{name}" for name in ("Affinities", "Strategy", "Priority")),
    "RestartPolicy.MaxDelay",
)
PYSWARM_FIELDS: Final = (
    *("Schedule", "MoveConfig", "VolumePolicy", "DependsOn", "Autoscale", "StableSlots", "TimeLimit"),
    *("Persistent", "MemberGroup"),
    "EndpointSpec.Routes",
    *(
        f"{config}.{name}"
        for config in ("UpdateConfig", "RollbackConfig")
        for name in ("ProgressDeadline", "Canary", "RetriesFailedTasks")
    ),
    *(f"TaskTemplate.{path}" for path in _PYSWARM_TEMPLATE_FIELDS),
)
"""The fields that `pyswarm inspect` shows in addition to Docker's."""

_OPTIONAL: Final = (
    "UpdateConfig",
    "RollbackConfig",
    "EndpointSpec",
    "TaskTemplate.RestartPolicy",
    "TaskTemplate.ContainerSpec.StopGracePeriod",
    "UpdateConfig.Monitor",
    "RollbackConfig.Monitor",
    "TaskTemplate.RestartPolicy.Delay",
    "TaskTemplate.RestartPolicy.Window",
)
"""Fields that Docker shows only if they were sent. `AsSent.left_out` has a bit for each, so only append here."""

_RESOLVED: Final = ("TaskTemplate.Networks", "TaskTemplate.ContainerSpec.Secrets", "TaskTemplate.ContainerSpec.Configs")
"""The managers resolve these fields to ids, so they are shown as stored."""

_HASH_BYTES: Final = 8


def docker_template(task: TaskSpec) -> Json:
    """Return a task's template in Docker's JSON, without the proxy's network, which a service's spec omits too."""
    task = replace(task, networks=tuple(net for net in task.networks if net.network_id != PROXY_NETWORK_ID))
    document = _with_required_fields(without(template_json(_without_hidden(task)), _PYSWARM_TEMPLATE_FIELDS))
    return _with_empty_sections(document)


def docker_spec(spec: ServiceSpec) -> Json:
    template = _without_hidden(without_added_volumes(spec.task_template))
    document = without(spec_json(replace(spec, task_template=template)), PYSWARM_FIELDS)
    _with_required_fields(document["TaskTemplate"])
    return document


def is_hidden(item: Mount | SecretReference | ConfigReference) -> bool:
    """Whether Docker's clients would reject this item: a task volume, or a secret in an environment variable."""
    if isinstance(item, Mount):
        return item.type is MountType.TASK
    return isinstance(item, SecretReference) and bool(item.variable)


def _without_hidden(task: TaskSpec) -> TaskSpec:
    container = task.container_spec
    if not (container.mounts or container.secrets):
        return task
    mounts, secrets = tuple(filterfalse(is_hidden, container.mounts)), tuple(filterfalse(is_hidden, container.secrets))
    return replace(task, container_spec=replace(container, mounts=mounts, secrets=secrets))


def _with_required_fields(document: Json) -> Json:
    """Add the fields that Docker always writes and that its clients rely on."""
    document.setdefault("ForceUpdate", 0)
    container = document.setdefault("ContainerSpec", {})
    container.setdefault("Isolation", "default")
    container.setdefault("StopGracePeriod", 0)
    for kind, name in (("Secrets", "SecretName"), ("Configs", "ConfigName")):
        for entry in container.get(kind, ()):
            entry["File"] = {
                **without(entry["File"], ("Propagation", "Signal")),
                "Name": entry["File"]["Name"] or entry[name],
            }
    for entry in document.get("Networks", ()):
        if entry.get("Target") in BUILT_IN:
            entry["Target"] = built_in_id(entry["Target"])
    return document


def _with_empty_sections(template: Json) -> Json:
    """Add the sections that Docker's CLI always sends. A task has no `AsSent` to tell whether its client did.

    A `--format` template that reads a field of a missing section fails.
    """
    resources = template.setdefault("Resources", {})
    resources.setdefault("Limits", {})
    resources.setdefault("Reservations", {})
    template.setdefault("Placement", {})
    template["ContainerSpec"].setdefault("DNSConfig", {})
    return template


def as_sent_of(request: Json, spec: ServiceSpec) -> AsSent:
    """Return how a request differs from the resulting spec. `request` holds the fields that were read from it."""
    spec_document, defaults = docker_spec(spec), docker_spec(ServiceSpec())
    left_out = sum(
        1 << bit
        for bit, path in enumerate(_OPTIONAL)
        if at(request, path) is None and at(spec_document, path) == at(defaults, path)
    )
    extra = without(_extra_fields(request, spec_document), (*_RESOLVED, "Networks"))
    encoded = msgspec.json.encode(extra, order="sorted") if extra else b""
    return AsSent(_hash(spec_document), left_out, encoded if len(encoded) + _HASH_BYTES <= AS_SENT_BYTES_MAX else b"")


def spec_for_client(spec: ServiceSpec, as_sent: AsSent | None, *, insert_defaults: bool = False) -> Json:
    """Return the spec as the client sent it, if it is unchanged since; otherwise with all its defaults."""
    document = docker_spec(spec)
    if as_sent is not None and as_sent.spec_hash == _hash(document):
        if not insert_defaults:
            without(document, tuple(path for bit, path in enumerate(_OPTIONAL) if as_sent.left_out >> bit & 1))
        _add_missing(document, msgspec.json.decode(as_sent.kept or b"{}"))
    if insert_defaults:
        for name in ("Resources", "Placement"):
            document["TaskTemplate"].setdefault(name, {})
        document["TaskTemplate"]["ContainerSpec"].setdefault("DNSConfig", {})
    return document


def _hash(spec_document: Json) -> bytes:
    text = msgspec.json.encode(without(msgspec.to_builtins(spec_document), _RESOLVED), order="sorted")
    return hashlib.sha256(text).digest()[:_HASH_BYTES]


def _extra_fields(request: Json, spec_document: Json) -> Json:
    """Return the fields of `request` that `spec_document` lacks. Mounts are matched by target."""
    extra: Json = {}
    for name, value in request.items():
        if name not in spec_document:
            extra[name] = value
        elif name == "Mounts":
            extra |= (
                {name: nested} if (nested := _extra_fields(_by_target(value), _by_target(spec_document[name]))) else {}
            )
        elif (
            isinstance(value, dict)
            and isinstance(spec_document[name], dict)
            and (nested := _extra_fields(value, spec_document[name]))
        ):
            extra[name] = nested
    return extra


def _add_missing(document: Json, extra: Json) -> None:
    for name, value in extra.items():
        if name not in document:
            document[name] = value
        elif isinstance(value, dict) and isinstance(document[name], dict | list):
            _add_missing(_by_target(document[name]) if name == "Mounts" else document[name], value)


def _by_target(mounts: list[Json]) -> Json:
    return {mount.get("Target", ""): mount for mount in mounts}


def at(document: Json, path: str) -> Any:
    """Return the field at a dotted path, or None."""
    return next((parent.get(name) for parent, name in _parents(document, path)), None)


def without(document: Json, paths: tuple[str, ...]) -> Json:
    """Remove the fields at dotted paths from `document`, and return it. A path applies to every element of a list."""
    _remove(document, _path_tree(paths))
    return document


@lru_cache(256)
def _path_tree(paths: tuple[str, ...]) -> Json:
    """Map each first name to the tree of the paths below it, or to None if it is removed as a whole."""
    rests: dict[str, list[str]] = {}
    for path in paths:
        name, _, rest = path.partition(".")
        rests.setdefault(name, []).append(rest)
    return {name: None if "" in below else _path_tree(tuple(below)) for name, below in rests.items()}


def _remove(document: Any, tree: Json) -> None:
    for element in document if isinstance(document, list) else [document]:
        for name in tree.keys() & element.keys() if isinstance(element, dict) else ():
            if tree[name] is None:
                del element[name]
            else:
                _remove(element[name], tree[name])


def _parents(document: Any, path: str) -> Iterator[tuple[Json, str]]:
    name, _, rest = path.partition(".")
    for element in document if isinstance(document, list) else [document]:
        if isinstance(element, dict):
            yield from _parents(element.get(name), rest) if rest else [(element, name)]
