"""Validate health checks, readiness checks and the pre-stop hook (pure). The entry point is specs.py."""

import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import negative_problems
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig

HTTP_KINDS: Final = ("HTTP", "HTTPS")
NETWORK_KINDS: Final = (*HTTP_KINDS, "TCP", "GRPC")
KINDS: Final = ("NONE", "CMD", "CMD-SHELL", *NETWORK_KINDS)
MIN_SECONDS: Final = 0.001
PORT_MAX: Final = 65535
GRPC_TARGET_CHARACTERS_MAX: Final = 1024

_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")
"""A token (RFC 9110, section 5.6.2)."""


def health_problems(spec: ContainerSpec) -> Iterator[Problem]:
    yield from _check_problems("health check", spec.healthcheck)
    yield from _check_problems("readiness check", spec.readiness)
    if spec.readiness != HealthConfig() and not spec.readiness.test:
        yield Problem("the readiness check has no test", "Specify what to probe: a command, HTTP, HTTPS, TCP or GRPC.")
    yield from negative_problems("drain delay", spec.drain_delay_seconds)
    if any("\0" in word for word in spec.pre_stop):
        yield Problem("the pre-stop hook contains a NUL character", "Remove the NUL character.")
    for hook in spec.post_start:
        if not hook.command:
            yield Problem("a post-start hook has no command", "Add the command to run.")
        if any("\0" in text for text in (*hook.command, *hook.env, hook.dir, hook.user)):
            yield Problem("a post-start hook contains a NUL character", "Remove the NUL character.")
        if hook.dir and not hook.dir.startswith("/"):
            yield Problem(f"a post-start hook has the relative working directory {hook.dir!r}", "Start it with /.")


def _check_problems(what: str, config: HealthConfig) -> Iterator[Problem]:
    kind, words = (config.test[0], config.test[1:]) if config.test else ("", ())
    if kind and kind not in KINDS:
        yield Problem(f"the {what}'s test begins with {kind!r}", f"Begin it with one of {', '.join(KINDS)}.")
    elif kind == "NONE" and (words or config != HealthConfig(test=("NONE",))):
        yield Problem(
            f"the {what} is disabled but has other settings", "Remove the other settings, or enable the check."
        )
    elif kind == "CMD" and not (words and words[0]):
        yield Problem(f"the {what} has no command", "Write the program and its arguments after CMD.")
    elif kind in ("CMD-SHELL", *NETWORK_KINDS) and len(words) != 1:
        yield Problem(
            f"the {what}'s test has {len(words)} arguments after {kind}", f"Write exactly one string after {kind}."
        )
    elif kind in NETWORK_KINDS and not _has_port(kind, words[0]):
        yield Problem(
            f"the {what} has an invalid target {words[0]!r}",
            "Write PORT/PATH for HTTP and HTTPS, PORT for TCP, PORT or PORT/SERVICE for GRPC: a port of the container.",
        )
    if config.headers and kind != "NONE":
        yield from _header_problems(what, config)
    if any("\0" in word for word in words):
        yield Problem(f"the {what} contains a NUL character", "Remove the NUL character.")
    for name, seconds in (
        ("interval", config.interval_seconds),
        ("timeout", config.timeout_seconds),
        ("start period", config.start_period_seconds),
        ("start interval", config.start_interval_seconds),
    ):
        yield from negative_problems(f"{what}: {name}", seconds)
        if 0 < seconds < MIN_SECONDS:
            yield Problem(
                f"the {what}'s {name} is too short: {seconds:g} s", "Give at least one millisecond, or omit it."
            )
    yield from negative_problems(f"{what}: retries", config.retries)


def _header_problems(what: str, config: HealthConfig) -> Iterator[Problem]:
    """Yield the problems of a check's headers. The messages omit the values, which may be credentials."""
    if not config.test or config.test[0] not in HTTP_KINDS:
        yield Problem(f"the {what} has headers but sends no HTTP request", "Remove them, or use HTTP or HTTPS.")
    for number, header in enumerate(config.headers, 1):
        name, colon, value = header.partition(":")
        if not colon or not _HEADER_NAME.fullmatch(name):
            yield Problem(f"the {what}'s header {number} has no valid name", "Write Name: value, as in Host: example.")
        elif not value.replace("\t", " ").isprintable():
            yield Problem(f"the {what}'s header {name[:80]} contains a control character", "Write it on one line.")


def _has_port(kind: str, target: str) -> bool:
    port, slash, path = target.partition("/")
    if (kind == "TCP" and slash) or (kind == "GRPC" and len(target) > GRPC_TARGET_CHARACTERS_MAX):
        return False
    is_path = path.isascii() and path.isprintable() and " " not in path
    return port.isascii() and port.isdigit() and len(port) <= 5 and 1 <= int(port) <= PORT_MAX and is_path
