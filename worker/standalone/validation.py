"""Validate a standalone container's spec, with Docker's error messages (pure).

`networks/` validates its networks and ports, and `names.py` its name.
"""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.common.problems import raise_if_any
from pyswarm.common.rules.node_support.windows import has_windows_paths
from pyswarm.common.specs.log_settings import log_driver_problems
from pyswarm.common.validation.confinement import tuning_problems
from pyswarm.common.validation.container import container_problems
from pyswarm.common.validation.user_namespace import user_namespace_problems
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import Tuning
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES, PIDS_MAX, Resources
from pyswarm.proto.model.spec import SWITCHES, ContainerSpec, HealthConfig, Mount, TaskSpec
from pyswarm.proto.model.standalone import RESTART_POLICIES, StandaloneSpec
from pyswarm.proto.model.states import MountType
from pyswarm.worker.standalone.lifecycle import has_policy

_FULL_IMAGE_ID = re.compile(r"[0-9a-f]{64}")
_NANO_CPUS_MIN = 1_000_000
_DOMAIN_MAX = 64
"""The limit of setdomainname(2)."""


def validate(spec: StandaloneSpec) -> None:
    """Raise InvalidArgument that lists every problem of `spec`."""
    raise_if_any("invalid container", _problems(spec))


def _problems(spec: StandaloneSpec) -> Iterator[Problem]:
    container = spec.container_spec
    yield from container_problems(_as_task_spec(container))
    networks = tuple(NetworkReference(network_name=endpoint.network) for endpoint in spec.endpoints)
    yield from user_namespace_problems(TaskSpec(container, networks=networks))
    yield from log_driver_problems(spec.log_driver)
    yield from _restart_problems(spec)
    yield from _limit_problems(spec.limits)
    yield from tuning_problems(container.tuning or Tuning(), spec.limits)
    for feature, is_requested in (
        ("secrets", container.secrets),
        ("configs", container.configs),
        ("readiness checks", container.readiness != HealthConfig()),
        ("post-start hooks", container.post_start),
        ("pre-stop hooks", container.pre_stop),
        ("drain delays", container.drain_delay_seconds),
        ("generic resources", spec.limits.generic),
        ("task volumes", any(mount.type is MountType.TASK for mount in container.mounts)),
        ("writable image mounts", any(mount.writable for mount in container.mounts)),
        ("volume seeds", any(mount.seed_image or mount.merge_image for mount in container.mounts)),
        ("subpaths that are created", any(mount.create_subpath for mount in container.mounts)),
        ("Windows paths and options", has_windows_paths(container) or container.isolation or container.credential_spec),
    ):
        if is_requested:
            yield Problem(f"{feature} are only supported for services", "Remove them, or create a service.")
    for name in SWITCHES:
        if getattr(container, name):
            yield Problem(f"{name} is only supported for services", "Remove it, or create a service.")
    if len(container.domainname) > _DOMAIN_MAX:
        yield Problem(
            f"invalid domain name {container.domainname!r}", "Use at most 64 letters, digits, dashes and dots."
        )
    if len(spec.console_size) not in (0, 2) or not all(0 <= count <= 0xFFFF for count in spec.console_size):
        yield Problem("invalid console size", "Specify rows and columns, each from 0 to 65535.")
    for source in spec.volumes_from:
        name, colon, mode = source.partition(":")
        if not name:
            yield Problem("volumes-from specification cannot be an empty string", "Write CONTAINER[:ro|rw].")
        elif colon and mode not in ("ro", "rw"):
            yield Problem(f"invalid mode: {mode}", "Write CONTAINER[:ro|rw].")


def _as_task_spec(spec: ContainerSpec) -> ContainerSpec:
    """Return the spec without the settings that Docker allows for a container but that are invalid for a task.

    An image may be named by its id, and a hostname may have underscores. Braces are literal, a variable without a value
    is unset, a negative grace period is unlimited, and the settings of a disabled health check are ignored.
    """
    return replace(
        spec,
        env=tuple(_without_braces(variable if "=" in variable else f"{variable}=") for variable in spec.env),
        image=f"sha256:{spec.image}" if _FULL_IMAGE_ID.fullmatch(spec.image) else spec.image,
        hostname=spec.hostname.replace("{", "(").replace("_", "x"),
        mounts=tuple(map(_literal_mount, spec.mounts)),
        stop_grace_period_seconds=max(spec.stop_grace_period_seconds, 0.0),
        healthcheck=HealthConfig() if spec.healthcheck.test[:1] == ("NONE",) else spec.healthcheck,
    )


def _literal_mount(mount: Mount) -> Mount:
    volume = mount.volume and replace(mount.volume, labels={})
    source, target, subpath = map(_without_braces, (mount.source, mount.target, mount.subpath))
    return replace(mount, source=source, target=target, subpath=subpath, volume=volume)


def _without_braces(text: str) -> str:
    return text.replace("{{", "((")


def _restart_problems(spec: StandaloneSpec) -> Iterator[Problem]:
    name, attempts = spec.restart.name or "no", spec.restart.max_attempts
    if name not in RESTART_POLICIES:
        yield Problem(f"invalid restart policy '{name}'", f"Use one of {', '.join(RESTART_POLICIES)}.")
    elif attempts < 0:
        yield Problem("maximum retry count cannot be negative", "Use 0 for no limit.")
    elif attempts and name != "on-failure":
        yield Problem(f"maximum retry count cannot be used with restart policy '{name}'", "Use on-failure.")
    if spec.auto_remove and has_policy(spec):
        yield Problem("can't create 'AutoRemove' container with restart policy", "Remove --rm or the restart policy.")


def _limit_problems(limits: Resources) -> Iterator[Problem]:
    if limits.memory_bytes and limits.memory_bytes < MEMORY_LIMIT_MIN_BYTES:
        yield Problem("Minimum memory limit allowed is 6MB", "Raise or remove the limit.")
    if limits.nano_cpus and limits.nano_cpus < _NANO_CPUS_MIN:
        yield Problem(f"invalid CPU limit: {limits.nano_cpus / 1e9:g}", "Use at least 0.001 CPUs, or no limit.")
    if not 0 <= limits.pids <= PIDS_MAX:
        yield Problem(f"invalid pids limit: {limits.pids}", f"Use at most {PIDS_MAX}, the kernel's maximum.")
