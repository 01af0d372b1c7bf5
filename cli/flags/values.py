"""Parse the values of `service create` and `service update` flags: labels, ports, mounts, secrets (pure)."""

import csv
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from pyswarm.common.docker_api.mount_options import as_cluster_mount
from pyswarm.common.rules.node_support.windows import check_named_pipe
from pyswarm.common.specs.storage.mount_text import with_recursion, with_service_propagation
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.values.ports import check_protocol, parse_bound_port, parse_short_port
from pyswarm.common.values.route_options import (
    OPTION_KEYS,
    SWITCH_OPTIONS,
    VALUE_OPTIONS,
    parse_network,
    redirect_options,
)
from pyswarm.common.values.routes import (
    is_short_route,
    parse_host,
    parse_path,
    parse_protocol,
    parse_short_route,
    parse_target_port,
)
from pyswarm.common.values.units import parse_bytes
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import NO_OPTIONS, ResponseHeader, Route, RouteOptions
from pyswarm.proto.model.spec import ConfigReference, FileTarget, Mount, PortConfig, SecretReference, VolumeSpec
from pyswarm.proto.model.states import MountType, PublishMode, keywords

_PUBLISH_MODES = keywords(PublishMode)
_ROUTE_KEYS = ("host", "path", "exact-path", "certificate")
_ROUTE_SWITCHES = frozenset({"exact-path", "strip-prefix", "sticky", "compress", "hsts", "inherit", "cors-preflight"})
_MOUNT_TYPES = {
    "volume": MountType.VOLUME,
    "cluster": MountType.VOLUME,
    "bind": MountType.BIND,
    "tmpfs": MountType.TMPFS,
    "image": MountType.IMAGE,
    "npipe": MountType.BIND,
}


def parse_env(texts: Iterable[str], environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return NAME=value entries. A bare NAME takes its value from `environment`, and is omitted if unset there."""
    values: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not name:
            raise InvalidArgument(
                f'invalid environment variable "{text}"', remedy="Use NAME=VALUE, or NAME to pass the local value."
            )
        if equals:
            values[name] = value
        elif name in environment:
            values[name] = environment[name]
    return tuple(f"{name}={value}" for name, value in values.items())


def parse_publish(text: str) -> tuple[PortConfig, ...]:
    """Return the ports in `[ADDRESS:]8080:80/tcp`, or in `published=8080,target=80,protocol=tcp,mode=host`."""
    if "=" not in text:
        return parse_bound_port(text)
    fields = _fields(text, "port", {"published", "target", "protocol", "mode", "name"}, flags=frozenset())
    if "target" not in fields:
        raise InvalidArgument(f'port "{text}" has no target', remedy="Use target=PORT[,published=PORT].")
    mode = fields.get("mode", "ingress")
    if mode not in _PUBLISH_MODES:
        raise InvalidArgument(f'unknown port mode "{mode}"', remedy="Use mode=ingress or mode=host.")
    ranges = f"{fields['published']}:{fields['target']}" if fields.get("published", "0") != "0" else fields["target"]
    protocol = check_protocol(fields.get("protocol", "tcp"))
    return tuple(
        PortConfig(fields.get("name", ""), protocol, port.target_port, port.published_port, _PUBLISH_MODES[mode])
        for port in parse_short_port(ranges)
    )


def is_route(text: str) -> bool:
    """Whether a value of `--publish` is meant as a route."""
    if "=" not in text:
        return is_short_route(text)
    parts = [part.strip().lower() for part in _parts(text, "port")]
    return any(part.partition("=")[0] in _ROUTE_KEYS or part in ("protocol=https", "protocol=http") for part in parts)


def parse_route(text: str, defaults: RouteOptions = NO_OPTIONS) -> Route:
    """Return the route in `example.com/api:80/https`, or in `host=example.com,path=/api,target=80,compress`.

    The options that the text does not name come from `defaults`, except for a redirect.
    """
    if "=" not in text:
        return replace(parse_short_route(text), options=replace(defaults, redirect=""))
    keys = {*_ROUTE_KEYS, "target", "protocol", *(key.replace("_", "-") for key in OPTION_KEYS)}
    fields = _fields(text, "route", keys, flags=_ROUTE_SWITCHES)
    for key in ("host",) if "redirect" in fields else ("host", "target"):
        if not fields.get(key):
            raise InvalidArgument(f'route "{text}" has no {key}', remedy="Use host=NAME,target=PORT[,path=/PATH].")
    is_exact = _is_set(text, fields, "exact-path", what="route")
    return Route(
        host=parse_host(fields["host"]),
        path=parse_path(fields.get("path", ""), is_exact=is_exact),
        target_port=parse_target_port(fields["target"]) if "target" in fields else 0,
        protocol=parse_protocol(fields.get("protocol", "https")),
        certificate=fields.get("certificate", ""),
        is_exact_path=is_exact,
        options=_route_options(text, fields, defaults),
    )


def _route_options(text: str, fields: Mapping[str, str], defaults: RouteOptions) -> RouteOptions:
    changes: dict[str, Any] = {"redirect": ""}
    for key in SWITCH_OPTIONS:
        if (name := key.replace("_", "-")) in fields:
            changes[key] = _is_set(text, fields, name, what="route")
    try:
        for key, option in VALUE_OPTIONS.items():
            if (name := key.replace("_", "-")) in fields:
                changes[option.field] = option.parse(fields[name])
        if (name := "allow") in fields:
            changes["allow"] = tuple(dict.fromkeys(map(parse_network, _repeated_values(text, name))))
        if (name := "response-headers") in fields:
            changes["response_headers"] = tuple(map(_response_header, _repeated_values(text, name)))
    except InvalidArgument as error:
        raise InvalidArgument(f'route "{text}": {name}: {error.message}', remedy=error.remedy) from error
    return replace(redirect_options(defaults) if changes["redirect"] else defaults, **changes)


def _repeated_values(text: str, key: str) -> list[str]:
    pairs = (part.strip().partition("=") for part in _parts(text, "route"))
    return [value for name, _, value in pairs if name.lower() == key]


def _response_header(text: str) -> ResponseHeader:
    name, equals, value = text.partition("=")
    if not equals:
        raise InvalidArgument(f"{text!r} has no value", remedy="Write NAME=VALUE, or NAME= to remove the header.")
    return ResponseHeader(name, value)


def parse_mount(text: str) -> Mount:
    """Parse a `--mount` value, such as `type=bind,source=/a,target=/b,readonly` or `type=tmpfs,target=/t`."""
    fields = _fields(
        text,
        "mount",
        {"type", "source", "src", "target", "destination", "dst", "readonly", "ro", "tmpfs-size"}
        | {"volume-nocopy", "volume-driver", "bind-propagation", "volume-subpath", "tmpfs-mode"}
        | {"bind-recursive", "bind-nonrecursive", "bind-create-src", "exclusive", "image-subpath", "writable"},
        flags=frozenset(
            {"readonly", "ro", "volume-nocopy", "bind-nonrecursive", "bind-create-src", "exclusive", "writable"}
        ),
        pairs=frozenset({"volume-opt", "volume-label"}),
    )
    kind = fields.get("type", "volume")
    if kind not in _MOUNT_TYPES:
        raise InvalidArgument(
            f'mount type "{kind}" is not supported yet',
            remedy="Use type=volume, type=bind, type=tmpfs, type=image or type=cluster.",
        )
    if (foreign := "volume-subpath" if kind == "image" else "image-subpath") in fields:
        raise InvalidArgument(f'mount "{text}": {foreign} is not an option of type={kind}', remedy="Remove it.")
    mount = Mount(
        type=_MOUNT_TYPES[kind],
        source=fields.get("source", fields.get("src", "")),
        target=fields.get("target", fields.get("destination", fields.get("dst", ""))),
        read_only=_is_set(text, fields, "readonly", "ro"),
        tmpfs_size_bytes=parse_bytes(fields["tmpfs-size"]) if "tmpfs-size" in fields else 0,
        no_copy=_is_set(text, fields, "volume-nocopy"),
        volume=_volume(fields),
        create_source=_is_set(text, fields, "bind-create-src"),
        subpath=fields.get("volume-subpath", fields.get("image-subpath", "")),
        writable=_is_set(text, fields, "writable"),
        tmpfs_options=(f"mode={fields['tmpfs-mode']}",) if "tmpfs-mode" in fields else (),
        exclusive=_is_set(text, fields, "exclusive"),
    )
    if kind == "npipe":
        check_named_pipe(mount.source)
    elif kind == "cluster":
        mount = as_cluster_mount(mount)
    recursive = fields.get("bind-recursive", "disabled" if _is_set(text, fields, "bind-nonrecursive") else "enabled")
    return with_service_propagation(with_recursion(mount, recursive), fields.get("bind-propagation", ""))


def _volume(fields: Mapping[str, str]) -> VolumeSpec | None:
    """Return the volume's spec, or None for a plain local volume."""
    options, labels = (
        {key.removeprefix(name): value for key, value in fields.items() if key.startswith(name)}
        for name in ("volume-opt=", "volume-label=")
    )
    driver = fields.get("volume-driver", "")
    is_default = driver in ("", LOCAL) and not options and not labels
    return None if is_default else VolumeSpec(driver, options, labels)


def _is_set(text: str, fields: Mapping[str, str], *names: str, what: str = "mount") -> bool:
    value = next((fields[name] for name in names if name in fields), "false")
    if value not in ("true", "1", "false", "0"):
        raise InvalidArgument(f'{what} "{text}": {names[0]} must be true or false', remedy=f"Use {names[0]}.")
    return value in ("true", "1")


def parse_file_use(text: str, what: str) -> tuple[str, FileTarget]:
    """Return (name, target file) for `NAME` or `source=NAME,target=PATH,uid=0,gid=0,mode=0440`.

    Also accepts `propagation=in-place` (default rolling) and `signal=SIGHUP`, which Docker lacks; see FileTarget.
    """
    if "=" not in text and "," not in text:
        return text, FileTarget(name=text)
    allowed = {"source", "src", "target", "uid", "gid", "mode", "propagation", "signal"}
    fields = _fields(text, what, allowed, flags=frozenset())
    name = fields.get("source", fields.get("src", ""))
    if not name:
        raise InvalidArgument(f'{what} "{text}" has no source', remedy="Add source=NAME.")
    try:
        mode = int(fields.get("mode", "0444").lower().removeprefix("0o"), 8)
    except ValueError as error:
        raise InvalidArgument(f'{what} "{text}": the mode is not octal', remedy="Use mode=0440.") from error
    propagation = fields.get("propagation", "rolling")
    if propagation not in ("rolling", "in-place"):
        raise InvalidArgument(
            f'{what} "{text}": unknown propagation "{propagation}"', remedy="Use rolling or in-place."
        )
    default = FileTarget()
    uid, gid = fields.get("uid", default.uid), fields.get("gid", default.gid)
    in_place, signal = propagation == "in-place", fields.get("signal", "")
    return name, FileTarget(fields.get("target", name), uid, gid, mode, in_place, signal)


def parse_secret(text: str) -> SecretReference:
    name, file = parse_file_use(text, "secret")
    return SecretReference(secret_name=name, file=file)


def parse_config(text: str) -> ConfigReference:
    name, file = parse_file_use(text, "config")
    return ConfigReference(config_name=name, file=file)


def parse_preference(text: str) -> str:
    """Return the label key in `spread=node.labels.zone`."""
    strategy, equals, key = text.partition("=")
    if strategy != "spread" or not equals or not key:
        raise InvalidArgument(f'invalid placement preference "{text}"', remedy="Use spread=node.labels.NAME.")
    return key


def parse_scale(texts: Sequence[str]) -> dict[str, int]:
    """Return {service: replicas} for `SERVICE=REPLICAS` texts."""
    replicas = {}
    for text in texts:
        name, equals, count = text.rpartition("=")
        if not equals or not name:
            raise InvalidArgument(f'invalid scale specifier "{text}"', remedy="Use SERVICE=REPLICAS.")
        if not (count.isascii() and count.isdigit() and len(count) <= 9):
            raise InvalidArgument(f'invalid replicas value "{count}" of {name}', remedy="Use SERVICE=REPLICAS.")
        replicas[name] = int(count)
    return replicas


def _fields(
    text: str, what: str, allowed: set[str], *, flags: frozenset[str], pairs: frozenset[str] = frozenset()
) -> dict[str, str]:
    """Parse `key=value,…` into a mapping.

    A key in `flags` may have no value. A key in `pairs` may be repeated, as `key=name=value`, and is stored under
    `key=name`.
    """
    fields = {}
    for part in _parts(text, what):
        key, equals, value = part.strip().partition("=")
        key = key.lower()
        if key in pairs and equals:
            name, _, value = value.partition("=")
            fields[f"{key}={name}"] = value
            continue
        if key not in allowed or not (equals or key in flags):
            remedy = f"Supported options: {', '.join(sorted(allowed | pairs))}."
            raise InvalidArgument(f'{what} "{text}": invalid option "{part}"', remedy=remedy)
        fields[key] = value if equals else "true"
    return fields


def _parts(text: str, what: str) -> list[str]:
    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise InvalidArgument(f'{what} "{text}": {error}', remedy="Use KEY=VALUE,KEY=VALUE.") from error
