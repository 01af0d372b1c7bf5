"""Validate a task's init containers and sidecars (pure). The entry point is specs.py."""

import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.validation.confinement import tuning_problems
from pyswarm.common.validation.container import container_problems
from pyswarm.common.validation.resources import requirement_problems
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import AUTO, Confinement
from pyswarm.proto.model.spec import COMPANIONS_MAX, Companion, ContainerSpec, HealthConfig, TaskSpec, container_names
from pyswarm.proto.model.states import CompanionKind

_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_-]{0,62}")
"""The name becomes part of a container's ID. Kubernetes allows 63 characters."""

_KINDS: Final = {CompanionKind.INIT: "init container", CompanionKind.SIDECAR: "sidecar"}
_NO_CHECKS: Final = (HealthConfig(), HealthConfig(test=("NONE",)))


def companions_problems(task: TaskSpec) -> Iterator[Problem]:
    """Yield what is wrong with the task's companions, and with the name of its main container."""
    if task.main_container:
        yield from _name_problems(task.main_container)
    if len(task.companions) > COMPANIONS_MAX:
        count = len(task.companions)
        yield Problem(f"too many init containers and sidecars: {count}", f"Use at most {COMPANIONS_MAX}.")
        return
    for companion in task.companions:
        yield from companion_problems(companion, task)


def companion_problems(companion: Companion, task: TaskSpec) -> Iterator[Problem]:
    """Yield what is wrong with one companion of `task`. Each message names it."""
    yield from _name_problems(companion.name)
    if container_names(task).count(companion.name) > 1:
        yield Problem(
            f"two containers are named {companion.name}", "Give each a unique name; main_container names the main one."
        )
    subject = f"{_KINDS.get(companion.kind, 'container')} {companion.name[:80]}"
    for problem in _container_problems(companion, task.container_spec):
        yield problem._replace(message=f"{subject}: {problem.message}")


def _name_problems(name: str) -> Iterator[Problem]:
    if not _NAME.fullmatch(name):
        yield Problem(
            f"invalid container name {name[:80]!r}",
            "Use up to 63 letters, digits, dashes and underscores, beginning with a letter or a digit.",
        )


def _container_problems(companion: Companion, main: ContainerSpec) -> Iterator[Problem]:
    spec = companion.container_spec
    if companion.kind not in _KINDS:
        yield Problem("its kind is not set", "Make it an init container or a sidecar.")
    yield from container_problems(spec)
    yield from requirement_problems(companion.resources)
    if spec.tuning is not None:
        yield from tuning_problems(spec.tuning, companion.resources.limits)
    yield from _shared_setting_problems(spec, main)
    if spec.post_start:
        yield Problem("only the main container can have post-start hooks", "Run them at the start of its command.")
    if companion.kind is CompanionKind.INIT:
        for what, is_set in (
            ("a health check", spec.healthcheck not in _NO_CHECKS),
            ("a readiness check", spec.readiness not in _NO_CHECKS),
            ("a pre-stop hook", spec.pre_stop),
        ):
            if is_set:
                yield Problem(f"it runs to completion, and cannot have {what}", "Remove it, or use a sidecar.")


def _shared_setting_problems(spec: ContainerSpec, main: ContainerSpec) -> Iterator[Problem]:
    confinement = spec.confinement or Confinement()
    for what, is_set in (
        ("hostname", spec.hostname),
        ("domain name", spec.domainname),
        ("DNS settings", spec.dns_servers or spec.dns_search or spec.dns_options),
        ("extra hosts", spec.extra_hosts),
        ("sysctls", spec.sysctls),
        ("size of /dev/shm", confinement.shm_size_bytes),
        ("stop grace period", spec.stop_grace_period_seconds != ContainerSpec().stop_grace_period_seconds),
        ("drain delay", spec.drain_delay_seconds),
        ("user namespace", spec.user_namespace == AUTO and main.user_namespace != AUTO),
        ("UTS mode", confinement.uts_namespace not in ("", (main.confinement or Confinement()).uts_namespace)),
    ):
        if is_set:
            yield Problem(
                f"it cannot have its own {what}", "Set it on the main container: it applies to the whole task."
            )
