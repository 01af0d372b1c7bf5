"""Parse `secrets:` and `configs:`: the top-level definitions, and a service's references to them.

Pure: this only records the source of the content (a file, a variable or inline text); the caller reads files.
"""

import base64
from collections.abc import Mapping
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure
from pyswarm.cli.compose.external import is_external, legacy_external_name
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PAYLOAD, PAYLOAD_USE
from pyswarm.cli.compose.merge import drop_replaced_by_keys
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ConfigReference, FileTarget, SecretReference

PayloadKind = Literal["secrets", "configs"]

_SOURCES = ("file", "content", "content_base64", "environment")


class StackData(Struct, frozen=True):
    """A secret or config that the stack defines. Either `content` is set, or `file` names what to read."""

    name: str
    labels: Mapping[str, str]
    place: FilePosition
    file: str = ""
    content: bytes | None = None
    template_driver: str = ""


class DeclaredPayloads(Struct, frozen=True):
    """The stack's secrets or configs. `names` maps each key in the file to the object's name in the cluster."""

    names: Mapping[str, str]
    to_create: tuple[StackData, ...]


def declared_payloads(
    top: Section, kind: PayloadKind, *, stack: str, environment: Mapping[str, str], warnings: Warnings
) -> DeclaredPayloads:
    """Return the top-level definitions. Raises InvalidStackFile."""
    section = top.section(kind)
    names, to_create = {}, []
    for key in section.table.entries:
        entry = section.checked_section(key, PAYLOAD, warnings)
        external, external_name = is_external(entry), legacy_external_name(entry)
        name = entry.text("name") or external_name or (key if external else f"{stack}_{key}")
        names[key] = name
        if external:
            _ignore_sources(entry, warnings)
        else:
            data = _stack_data(entry, name, stack, environment)
            to_create.append(replace(data, template_driver=entry.text("template_driver")))
    return DeclaredPayloads(names, tuple(to_create))


def _ignore_sources(entry: Section, warnings: Warnings) -> None:
    """Warn that an external object's content is ignored. This is no error: an override file often sets `external`."""
    for key in (*_SOURCES, "template_driver"):
        if entry.get(key) is not None:
            entry.ignore(key, "an external one keeps its stored content", warnings)


def _stack_data(entry: Section, name: str, stack: str, environment: Mapping[str, str]) -> StackData:
    labels = {**entry.text_map("labels"), STACK_LABEL: stack}
    sources = [key for key in _SOURCES if entry.get(key) is not None]
    if len(sources) != 1:
        problem = "no file, content or environment" if not sources else f"both {sources[0]} and {sources[1]}"
        raise failure(entry.location, f"{entry.path} has {problem}", "Write file: PATH, or external: true.")
    if sources == ["file"]:
        return StackData(name, labels, entry.location, file=entry.text("file"))
    if sources == ["content"]:
        return StackData(name, labels, entry.location, content=entry.text("content").encode())
    if sources == ["content_base64"]:
        return StackData(name, labels, entry.location, content=entry.parsed("content_base64", _decode_base64, b""))
    variable = entry.text("environment")
    if variable not in environment:
        raise failure(entry.location, f"{entry.path}: variable {variable} is not set", "Set it, or use file: PATH.")
    return StackData(name, labels, entry.location, content=environment[variable].encode())


def _decode_base64(encoded: str) -> bytes:
    """Decode base64, which may be wrapped into lines. The error does not quote it, since it may be a secret."""
    try:
        return base64.b64decode("".join(encoded.split()), validate=True)
    except ValueError as error:
        remedy = "Encode the content with `base64`, or write it as text under content."
        raise InvalidArgument("it is not valid base64", remedy=remedy) from error


def secrets_used(service: Section, declared: DeclaredPayloads, warnings: Warnings) -> tuple[SecretReference, ...]:
    """Return the secrets a service uses. Raises InvalidStackFile."""
    uses = _uses(service, "secrets", declared, warnings)
    return tuple(SecretReference(secret_name=name, file=file) for name, file in uses)


def configs_used(service: Section, declared: DeclaredPayloads, warnings: Warnings) -> tuple[ConfigReference, ...]:
    """Return the configs a service uses. Raises InvalidStackFile."""
    uses = _uses(service, "configs", declared, warnings)
    return tuple(ConfigReference(config_name=name, file=file) for name, file in uses)


def _uses(
    service: Section, kind: PayloadKind, declared: DeclaredPayloads, warnings: Warnings
) -> tuple[tuple[str, FileTarget], ...]:
    entries = [(node, _use(service, kind, node, declared, warnings)) for node in service.items(kind)]
    # A later file's entry replaces an earlier one with the same source or the same target.
    return drop_replaced_by_keys(entries, lambda use: (("source", use[0]), ("target", use[1].name)))


def _use(
    service: Section, kind: PayloadKind, node: Node, declared: DeclaredPayloads, warnings: Warnings
) -> tuple[str, FileTarget]:
    if not isinstance(node, Table):
        key = service.text_of(kind, node)
        # The file name is the key in the stack file, not the name in the cluster.
        return declared_name(service.name(kind), kind, node, key, declared), FileTarget(name=key)
    use = Section(node, service.name(kind))
    use.check_keys(PAYLOAD_USE, warnings)
    key = use.text("source")
    if not key:
        raise failure(node.location, f"{use.path} has no source", f"Set source to one of the file's {kind}.")
    default = FileTarget()
    target = FileTarget(
        name=use.text("target") or key,
        uid=use.text("uid") or default.uid,
        gid=use.text("gid") or default.gid,
        mode=mode_of(use, default.mode, is_text_octal=True),
        in_place=use.choice("propagation", {"rolling": False, "in-place": True}, default.in_place),
        signal=use.text("signal"),
    )
    return declared_name(service.name(kind), kind, node, key, declared), target


def declared_name(path: str, kind: PayloadKind, node: Node, key: str, declared: DeclaredPayloads) -> str:
    """Return the name in the cluster of the entry `key`, which `node` at `path` refers to. Raises InvalidStackFile."""
    if key not in declared.names:
        raise failure(
            node.location,
            f'{path}: "{key}" is not defined in the top-level {kind}',
            did_you_mean(key, declared.names) if declared.names else f"Declare it under {kind}: at the top level.",
        )
    return declared.names[key]


def is_octal_text(mode: Node) -> bool:
    """Whether a mode is a string of octal digits, such as `"440"`. Compose reads it as octal in secrets and configs."""
    return isinstance(mode, Scalar) and not mode.is_plain and mode.text != "" and not mode.text.strip("01234567")


def mode_of(use: Section, default: int, *, is_text_octal: bool = False) -> int:
    """Return a file mode. As in YAML 1.1 a leading 0 means octal; Docker's stack files rely on that."""
    node = use.get("mode")
    if node is None:
        return default
    text = node.text.strip() if isinstance(node, Scalar) else ""
    is_octal = text.startswith("0") or (is_text_octal and is_octal_text(node))
    try:
        mode = int(text.lower().removeprefix("0o"), 8) if is_octal else int(text)
    except ValueError:
        mode = -1
    if not 0 <= mode <= 0o7777:
        raise use.type_error("mode", node, "a file mode such as 0440")
    return mode
