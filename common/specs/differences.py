"""Diff two service specs: one line for each field, named as in the object model (pure).

Plans end up in the logs of CI jobs, so values are shown only as masking.py leaves them.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any, NamedTuple

import msgspec

from pyswarm.common.specs.masking import masked_spec
from pyswarm.common.values.route_options import format_options
from pyswarm.common.values.routes import format_route, route_key
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import Companion, ConfigReference, Dependency, Mount, SecretReference, ServiceSpec

_Attachment = Mount | SecretReference | ConfigReference

_KEYED_FIELDS = ("env", "labels", "mounts", "secrets", "configs", "options", "sysctls")
_CHANGED_ENTRY = re.compile(r"(.+?) (?:added|removed|changed)\b")


class _Difference(NamedTuple):
    """`values` is "old -> new", or empty if `subject` says it all. `separator` stands between them."""

    subject: str
    values: str = ""
    separator: str = ": "


def differences(old: ServiceSpec, new: ServiceSpec) -> tuple[str, ...]:
    """Return `field: old -> new` for each field that differs, or `field: changed` if only masked text does."""
    if old == new:
        return ()
    shown = {each.subject: each.values for each in _differences("", masked_spec(old), masked_spec(new))}

    lines = []
    for subject, values, separator in _differences("", old, new):
        if shown.get(subject):
            lines.append(subject + separator + shown[subject])
        elif values and not subject.endswith(" changed"):
            lines.append(f"{subject}{separator}changed")
        else:
            lines.append(subject)
    return tuple(lines)


def changed_fields(old: ServiceSpec, new: ServiceSpec) -> list[str]:
    """Return what differs, without any values: `mode.replicated.replicas`, `env DEBUG`."""
    fields = []
    for difference in _differences("", old, new):
        path, _, change = (
            difference.subject.removeprefix("task_template.").removeprefix("container_spec.").partition(": ")
        )
        entry = _CHANGED_ENTRY.match(change) if path.rpartition(".")[2] in _KEYED_FIELDS else None
        fields.append(f"{path} {entry[1]}" if entry else path)
    return list(dict.fromkeys(fields))


def _differences(path: str, old: Any, new: Any) -> Iterator[_Difference]:
    if old == new:
        return
    reordered = [_Difference(f"{path}: order changed")]
    if isinstance(old, msgspec.Struct) and type(old) is type(new):
        for name in old.__struct_fields__:
            yield from _differences(f"{path}.{name}" if path else name, getattr(old, name), getattr(new, name))
    elif path.endswith((".env", ".headers")):
        separator = "=" if path.endswith(".env") else ":"
        yield from list(_keys(path, dict(_pairs(old, separator)), dict(_pairs(new, separator)))) or reordered
    elif path.endswith(".post_start"):
        yield _Difference(f"{path}: changed")
    elif path.endswith(".companions"):
        yield from _companions(path, old, new)
    elif path.endswith(".routes"):
        yield from list(map(_Difference, _routes(path, old, new))) or reordered
    elif isinstance(old, tuple) and isinstance(new, tuple) and isinstance((old or new)[0], _Attachment):
        yield from list(_attachments(path, old, new)) or reordered
    elif isinstance(old, Mapping) and isinstance(new, Mapping):
        yield from _keys(path, old, new)
    else:
        yield _Difference(path, f"{_format_value(old)} -> {_format_value(new)}")


def _companions(path: str, old: tuple[Companion, ...], new: tuple[Companion, ...]) -> Iterator[_Difference]:
    before, after = ({c.name: c for c in companions} for companions in (old, new))
    yield from (_Difference(f"{path}: {name} removed") for name in before if name not in after)
    for name, companion in after.items():
        if name in before:
            yield from _differences(f"{path}.{name}", before[name], companion)
        else:
            yield _Difference(f"{path}: {name} added ({companion.kind.name.lower()}, {companion.container_spec.image})")
    if [name for name in before if name in after] != [name for name in after if name in before]:
        yield _Difference(path, f"{', '.join(before)} -> {', '.join(after)}")


def _attachments(path: str, old: tuple[_Attachment, ...], new: tuple[_Attachment, ...]) -> Iterator[_Difference]:
    """Compare mounts, secrets or configs by where they appear in the container."""
    before, after = ({_target(item): item for item in items} for items in (old, new))
    for key, item in before.items():
        if key not in after:
            yield _Difference(f"{path}: {key} removed ({_source(item)})")
    for key, item in after.items():
        if key not in before:
            yield _Difference(f"{path}: {key} added ({_source(item)})")
            continue
        is_replaced = _source(before[key]) != _source(item)
        for field, values, _ in _differences("", before[key], item):
            if not (is_replaced and field in ("secret_id", "config_id")):
                yield _Difference(f"{path}: {key} changed: {field.replace(': ', ' ', 1)}", values, " ")


def _target(item: _Attachment) -> str:
    if isinstance(item, Mount):
        return item.target
    return item.variable if isinstance(item, SecretReference) and item.variable else item.path


def _source(item: _Attachment) -> str:
    if isinstance(item, Mount):
        return f"{_format_value(item.type)} {item.source}".rstrip() + (", read-only" if item.read_only else "")
    return item.secret_name if isinstance(item, SecretReference) else item.config_name


def _routes(path: str, old: tuple[Route, ...], new: tuple[Route, ...]) -> Iterator[str]:
    before, after = ({route_key(route): _format_route(route) for route in routes} for routes in (old, new))
    yield from (f"{path}: {text} removed" for key, text in before.items() if key not in after)
    for key, text in after.items():
        if key not in before:
            yield f"{path}: {text} added"
        elif text != before[key]:
            yield f"{path}: {before[key]} -> {text}"


def _format_route(route: Route) -> str:
    details = ["exact path"] if route.is_exact_path else []
    details += [f"certificate {route.certificate}"] if route.certificate else []
    details += format_options(route.options)
    return f"{format_route(route)} ({', '.join(details)})" if details else format_route(route)


def _keys(path: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[_Difference]:
    for key in sorted(old.keys() | new.keys()):
        if key not in old or key not in new:
            yield _Difference(f"{path}: {key} {'added' if key in new else 'removed'}")
        elif old[key] != new[key]:
            yield _Difference(f"{path}: {key} changed", f"{_format_value(old[key])} -> {_format_value(new[key])}")


def _pairs(entries: tuple[str, ...], separator: str) -> Iterator[tuple[str, str]]:
    for entry in entries:
        name, _, value = entry.partition(separator)
        yield name, value


def _format_value(value: Any) -> str:
    if value is None or value in ("", ()):
        return "none"
    if isinstance(value, tuple):
        return ", ".join(_format_value(item) for item in value)
    if isinstance(value, NetworkReference):
        # Show the name: a network that is only planned has no meaningful id.
        details = [*value.aliases, *(f"{key}={item}" for key, item in value.options.items())]
        details += (f"ready alias {alias}" for alias in value.ready_aliases)
        details += (f"task alias {alias}" for alias in value.task_aliases)
        details += map(str, value.port_map)
        return f"{value.network_name} ({', '.join(details)})" if details else value.network_name
    if isinstance(value, Dependency):
        condition = f" condition={_format_value(value.condition)}" if value.condition else ""
        return f"service={value.service}{condition}" + (" optional" if value.is_optional else "")
    if isinstance(value, msgspec.Struct):
        fields = {k: v for k, v in msgspec.to_builtins(value).items() if v not in (None, "", 0, False, [], {})}
        return " ".join(f"{key}={item}" for key, item in fields.items()) or "default"
    if isinstance(value, Enum):
        return value.name.lower()
    return str(value).lower() if isinstance(value, bool) else str(value)
