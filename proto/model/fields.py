"""Declare what the rest of pyswarm must know about a field of a service's spec, and find the fields that a spec uses.

The declaration is part of the field's annotation. docs/contributing/extending.md lists what is derived from it.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import cache
from operator import attrgetter
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeVar, get_args, get_origin

from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo, fields, replace

T = TypeVar("T")

OPERATOR: Final = "operator"
"""An operator may set any value. The fields of a record inside it have their own declarations."""

BY_VALUE: Final = "by-value"
"""Some values need an admin. The field has a rule in manager/api/access/elevation.py."""


class AdminOnly(NamedTuple):
    """Only an admin may set the field. The refusal gives this reason."""

    reason: str


class SpecField(NamedTuple):
    access: Literal["operator", "by-value"] | AdminOnly
    since: int = 0
    """The store format that adds the field, while the previous release cannot read it (manager/store/formats.py)."""
    agent: str = ""
    """The feature that a node must announce to get a task that sets the field. Native agents announce all of them."""
    switch: str = ""
    """For a boolean of `ContainerSpec` that Docker lacks: its heading in `service inspect --pretty`.

    A switch has the same name in stack files and in `ContainerConfig`.
    """


Ordinary = Annotated[T, SpecField(OPERATOR)]
ByValue = Annotated[T, SpecField(BY_VALUE)]
"""Shorthand for fields that every manager can store, and that need no node feature."""


def declarations(record: type[Struct]) -> Mapping[str, SpecField]:
    """Return the declarations of a record's fields by name. A field without one is left out."""
    return {name: hint.__metadata__[0] for name, hint in record.__annotations__.items() if _is_annotated(hint)}


@cache
def plain_fields(record: type[Struct]) -> tuple[FieldInfo, ...]:
    """Like `msgspec.structs.fields`, with the `Annotated` declarations stripped from the types."""
    return tuple(replace(f, type=get_args(f.type)[0]) if _is_annotated(f.type) else f for f in fields(record))


@cache
def nested_types(annotation: Any) -> tuple[type, ...]:
    """Return the records and enumerations that a value of this type may hold at any depth, outermost first."""
    types: list[type] = []
    parts = [annotation]
    for part in parts:
        parts += get_args(part)
        if isinstance(part, type) and issubclass(part, Struct | Enum) and part not in types:
            types.append(part)
            if issubclass(part, Struct):
                parts += [field.type for field in plain_fields(part)]
    return tuple(types)


def names_used(value: object, names: frozenset[str]) -> Sequence[str]:
    """Return those of `names` that occur in a value at any depth, in the order of its fields and with repetitions.

    A name is that of a record ("Stack"), of an enum value ("MountType.TASK"), or of a field ("TaskSpec.fs_group"),
    which counts unless it has its default.
    """
    if isinstance(value, Struct):
        return name_finder(type(value), names)(value)
    if isinstance(value, tuple):
        return [name for item in value for name in names_used(item, names)]
    if isinstance(value, Enum):
        name = f"{type(value).__name__}.{value.name}"
        return (name,) if name in names else ()
    return ()


def with_default_objects(value: Any) -> Any:
    """Return an equal value in which each field that equals its default is that very object, at any depth.

    msgspec's `omit_defaults` compares by identity, so it encodes another 0.0 or an equal record.
    """
    if type(value) is tuple:
        return tuple(map(with_default_objects, value))
    if not isinstance(value, Struct):
        return value
    values = ((field, getattr(value, field.name)) for field in plain_fields(type(value)))
    return replace(value, **{f.name: f.default if v == f.default else with_default_objects(v) for f, v in values})


@cache
def name_finder(record: type[Struct], names: frozenset[str]) -> Callable[[Any], Sequence[str]]:
    """Return `names_used` for the records of one class. The scheduler and the store's writer call it for each task."""
    record_names = (record.__name__,) if record.__name__ in names else ()
    checks = _fields_to_check(record, names)
    if not checks:
        return lambda _: record_names
    field_names, paths, defaults = zip(*checks, strict=True)
    read = attrgetter(*paths)
    if len(checks) == 1:  # `read` returns the value itself, not a tuple
        (name,), (default,) = field_names, defaults
        if_set = (*record_names, name) if name in names else record_names
        return lambda value: (
            record_names if (single := read(value)) == default else (*if_set, *names_used(single, names))
        )

    def find(value: Any) -> Sequence[str]:
        # Most records use none of the names: one comparison settles that, however many there are.
        if (values := read(value)) == defaults:
            return record_names
        used = list(record_names)
        for name, field_value, default in zip(field_names, values, defaults, strict=True):
            if field_value != default:
                if name in names:
                    used.append(name)
                used += names_used(field_value, names)
        return used

    return find


def _fields_to_check(record: type[Struct], names: frozenset[str]) -> list[tuple[str, str, object]]:
    """Return the full name, path and default of each field that is one of `names` or may contain one."""
    owners = {name.partition(".")[0] for name in names}
    results: list[tuple[str, str, object]] = []
    for field in plain_fields(record):
        name = f"{record.__name__}.{field.name}"
        if name not in names and _is_record(field.type) and field.type.__name__ not in names:
            results += [
                (full, f"{field.name}.{path}", default) for full, path, default in _fields_to_check(field.type, names)
            ]
        elif name in names or not owners.isdisjoint(kind.__name__ for kind in nested_types(field.type)):
            default = field.default if field.default_factory is NODEFAULT else field.default_factory()
            results.append((name, field.name, default))
    return results


def _is_annotated(annotation: Any) -> bool:
    return get_origin(annotation) is Annotated


def _is_record(annotation: Any) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, Struct)
