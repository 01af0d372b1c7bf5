"""Diff two service specs: one line for each field, named as in the object model (pure).

Values of environment variables and of secret log options are left out.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from pyswarm.common.specs.log_settings import SECRET_OPTIONS
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.spec import ServiceSpec


def differences(old: ServiceSpec, new: ServiceSpec) -> tuple[str, ...]:
    """Return `field: old -> new` for each field that differs."""
    return tuple(_differences("", old, new))


def _differences(path: str, old: Any, new: Any) -> Iterator[str]:
    if old == new:
        return
    if isinstance(old, msgspec.Struct) and type(old) is type(new):
        for name in old.__struct_fields__:
            yield from _differences(f"{path}.{name}" if path else name, getattr(old, name), getattr(new, name))
    elif path.endswith(".env"):
        yield from _keys(path, dict(_pairs(old)), dict(_pairs(new)), hides=True)
    elif isinstance(old, Mapping) and isinstance(new, Mapping):
        yield from _keys(path, old, new, hides=False)
    else:
        yield f"{path}: {_format_value(old)} -> {_format_value(new)}"


def _keys(path: str, old: Mapping[str, Any], new: Mapping[str, Any], *, hides: bool) -> Iterator[str]:
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) == new.get(key):
            continue
        what = "added" if key not in old else "removed" if key not in new else "changed"
        is_shown = what == "changed" and not hides and key not in SECRET_OPTIONS
        values = f": {_format_value(old[key])} -> {_format_value(new[key])}" if is_shown else ""
        yield f"{path}: {key} {what}{values}"


def _pairs(env: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    for entry in env:
        name, _, value = entry.partition("=")
        yield name, value


def _format_value(value: Any) -> str:
    if value is None or value in ("", ()):
        return "none"
    if isinstance(value, tuple):
        return ", ".join(_format_value(item) for item in value)
    if isinstance(value, NetworkReference):
        # Not its id: that of a network which is only planned means nothing.
        more = [*value.aliases, *(f"{key}={item}" for key, item in value.options.items())]
        return f"{value.network_name} ({', '.join(more)})" if more else value.network_name
    if isinstance(value, msgspec.Struct):
        given = {k: v for k, v in msgspec.to_builtins(value).items() if v not in (None, "", 0, False, [], {})}
        return " ".join(f"{key}={item}" for key, item in given.items()) or "default"
    return str(value).lower() if isinstance(value, bool) else getattr(value, "name", str(value)).lower()
