"""Compare the plan of `pyswarm up --format json` with the output of `docker compose config --format json`."""

import os
import posixpath
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec

from pyswarm.cli.library.projects.volume_names import data_volume_name
from pyswarm.common.template.placeholders import LITERAL_BRACES
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec
from pyswarm.proto.model.states import MountType

Json = Mapping[str, Any]


def differences(config: Json, plan: Json, *, directory: Path, home: Path) -> list[str]:
    """Return one line for each difference. `directory` is the project's."""
    return list(_Comparison(_unescaped(config), plan, directory, home).run())


def _unescaped(value: Any) -> Any:
    """Compose doubles each dollar sign, so that its output can be read as a Compose file again."""
    if isinstance(value, dict):
        return {key: _unescaped(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_unescaped(item) for item in value]
    return value.replace("$$", "$") if isinstance(value, str) else value


def _compare(subject: str, expected: object, planned: object) -> Iterator[str]:
    if expected != planned:
        yield f"{subject}: Compose has {expected!r}, the plan has {planned!r}"


class _Comparison:
    def __init__(self, config: Json, plan: Json, directory: Path, home: Path) -> None:
        self._config, self._plan, self._directory, self._home = config, plan, directory, home
        self._stack = plan["stack"]
        self._services = config.get("services", {})
        self._specs = {item["name"]: msgspec.convert(item["spec"], ServiceSpec) for item in plan["services"]}

    def run(self) -> Iterator[str]:
        yield from _compare("name", self._config["name"], self._stack)
        owners = {key: stack_service_name(self._stack, self._owner(key)) for key in self._services}
        yield from _compare("services", sorted(set(owners.values())), sorted(self._specs))
        for key, service in self._services.items():
            if (spec := self._specs.get(owners[key])) is None:
                continue
            task = spec.task_template
            if self._owner(key) == key:
                containers = [task.container_spec]
                yield from self._ports(key, service, spec)
            else:
                containers = [item.container_spec for item in task.companions if item.name == key]
                yield from _compare(f"{key}: sidecars of {spec.name}", 1, len(containers))
            for container in containers:
                yield from self._process(key, service, container)
                yield from self._mounts(key, service, container)

    def _owner(self, key: str) -> str:
        """Return the service whose tasks run this one. With `network_mode: service:`, it is a sidecar there."""
        kind, _, other = self._services[key].get("network_mode", "").partition(":")
        return self._owner(other) if kind == "service" else key

    def _process(self, key: str, service: Json, container: ContainerSpec) -> Iterator[str]:
        entries = (entry.replace(LITERAL_BRACES, "{{").partition("=") for entry in container.env)
        # A name without "=" unsets the variable, which Compose shows as null.
        variables = {name: value if equals else None for name, equals, value in entries}
        expected = service.get("environment") or {}
        for name in sorted({*variables, *expected}):
            yield from _compare(f"{key}: variable {name}", expected.get(name), variables.get(name))
        entrypoint, command = service.get("entrypoint"), service.get("command") or []
        if entrypoint in ([], [""]) and command:
            # Both run exactly the command, without the image's entrypoint.
            entrypoint, command = command, []
        yield from _compare(f"{key}: command", command, list(container.args))
        yield from _compare(f"{key}: entrypoint", entrypoint, list(container.command) or None)
        yield from _compare(f"{key}: user", service.get("user", ""), container.user)
        yield from _compare(f"{key}: working directory", service.get("working_dir", ""), container.dir)
        for kind, references in (("secrets", container.secrets), ("configs", container.configs)):
            base = "/run/secrets" if kind == "secrets" else "/"
            targets = [posixpath.join(base, item.get("target") or item["source"]) for item in service.get(kind, ())]
            planned = [posixpath.join(base, reference.file.name) for reference in references]
            yield from _compare(f"{key}: {kind}", sorted(targets), sorted(planned))

    def _ports(self, key: str, service: Json, spec: ServiceSpec) -> Iterator[str]:
        def address(text: str) -> str:
            return "" if text in ("0.0.0.0", "::") else text

        expected = {
            (address(port.get("host_ip", "")), str(port.get("published", 0)), port["target"], port["protocol"])
            for port in service.get("ports", ())
        }
        planned = {(p.host_ip, str(p.published_port), p.target_port, p.protocol) for p in spec.endpoint_spec.ports}
        yield from _compare(f"{key}: ports", sorted(expected - planned), sorted(planned - expected))

    def _mounts(self, key: str, service: Json, container: ContainerSpec) -> Iterator[str]:
        declared = list(service.get("volumes", ()))
        for text in service.get("tmpfs", ()):
            target, _, options = text.partition(":")
            declared.append({"type": "tmpfs", "target": target, "read_only": "ro" in options.split(",")})
        expected = {posixpath.normpath(mount["target"]): mount for mount in declared}
        planned = {posixpath.normpath(mount.target): mount for mount in container.mounts}
        counts = Counter(posixpath.normpath(mount.target) for mount in container.mounts)
        for target in sorted({*expected, *planned}):
            subject = f"{key}: mount at {target}"
            if counts[target] != 1:
                yield f"{subject}: the plan has it {counts[target]} times"
            elif (mount := expected.get(target) or _part_of_bind(expected, target)) is None:
                yield f"{subject}: only the plan has it"
            else:
                actual = planned[target]
                is_read_only = actual.read_only or (actual.type is MountType.IMAGE and not actual.writable)
                yield from _compare(f"{subject}: read-only", mount.get("read_only", False), is_read_only)
                if not self._has_same_source(key, mount, actual):
                    yield f"{subject}: Compose has {mount}, the plan has {actual}"

    def _has_same_source(self, key: str, mount: Json, planned: Mount) -> bool:
        source = mount.get("source", "")
        if mount["type"] == "tmpfs":
            return planned.type is MountType.TMPFS and not source
        if mount["type"] == "bind":
            return self._provides_path(key, Path(source), planned)
        if not source:  # an anonymous volume, which may get a name of the service's own
            prefix = stack_service_name(self._stack, self._owner(key)) + "-"
            return planned.type is MountType.VOLUME and (not planned.source or planned.source.startswith(prefix))
        volume = self._config["volumes"][source]
        subpath = mount.get("volume", {}).get("subpath", "")
        if (planned.type, planned.source, planned.subpath) == (MountType.VOLUME, volume["name"], subpath):
            return True
        options = volume.get("driver_opts", {})
        is_bind = "bind" in options.get("o", "").split(",")
        return is_bind and self._provides_path(key, Path(options["device"], subpath), planned)

    def _provides_path(self, key: str, path: Path, planned: Mount) -> bool:
        """Whether a mount is the node's own `path`, the volume that replaces it, or an image with its files."""
        if planned.type is MountType.BIND:
            return Path(planned.source) == path and not path.is_relative_to(self._directory)
        if planned.type is MountType.VOLUME:
            is_file = planned.source.startswith(f"{self._stack}_file")
            root = path if is_file or not planned.subpath else path.parents[planned.subpath.count("/")]
            is_below = is_file or root / planned.subpath == path
            spellings = [os.path.relpath(root, self._directory)]
            spellings += [str("~" / root.relative_to(self._home))] if root.is_relative_to(self._home) else []
            names = {data_volume_name(self._stack, spelling, is_file=is_file) for spelling in spellings}
            return is_below and planned.source in names
        image = planned.source.partition("@")[0].removesuffix(":latest")
        sources = [
            Path(os.path.normpath(self._directory / row["source"].replace("~", str(self._home), 1)))
            for row in self._plan["mounts"]
            if (row["service"], row["target"], row["name"]) == (key, posixpath.normpath(planned.target), image)
        ]
        is_empty = not path.is_file() and not any(path.glob("*"))
        is_in_image = is_empty or str(path.resolve()).endswith(f"/{planned.subpath}".rstrip("/"))
        return planned.type is MountType.IMAGE and sources == [path] and is_in_image


def _part_of_bind(mounts: Mapping[str, Json], target: str) -> Json | None:
    """Return what the nearest enclosing bind mount has at `target`. `up` gives the data in a source tree a volume."""
    parents = [parent for parent in mounts if target.startswith(f"{parent}/")]
    if not parents or mounts[parent := max(parents, key=len)]["type"] != "bind":
        return None
    return {**mounts[parent], "source": mounts[parent]["source"] + target.removeprefix(parent)}
