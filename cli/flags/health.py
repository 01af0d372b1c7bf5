"""Service options for health checks, readiness checks and graceful stop, and how they change a spec."""

from collections.abc import Mapping
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.command_classes import Decorator
from pyswarm.cli.flags.types import COUNT, DURATION
from pyswarm.cli.flags.words import words_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, without_unused_headers


def _timing_options(prefix: str, noun: str) -> tuple[Decorator, ...]:
    return (
        click.option(f"--{prefix}-interval", type=DURATION, help=f"Time between {noun}s (default 30s)"),
        click.option(
            f"--{prefix}-timeout", type=DURATION, help=f"Maximum time to allow one {noun} to run (default 30s)"
        ),
        click.option(
            f"--{prefix}-retries", type=COUNT, help="Consecutive failures needed to fail the check (default 3)"
        ),
    )


HEALTH_OPTIONS: tuple[Decorator, ...] = (
    click.option("--health-cmd", help="Command to run to check health"),
    click.option("--health-http", metavar="PORT/PATH", help="HTTP endpoint to request to check health"),
    click.option("--health-tcp", metavar="PORT", help="TCP port that must be open for the health check to pass"),
    *_timing_options("health", "health check"),
    click.option(
        "--health-start-period", type=DURATION, help="Start period in which failures do not count (default 0s)"
    ),
    click.option(
        "--health-start-interval", type=DURATION, help="Time between checks during the start period (default 5s)"
    ),
    click.option("--no-healthcheck", is_flag=True, help="Disable any container-specified HEALTHCHECK"),
    click.option("--ready-cmd", help="Command to run to check readiness for connections"),
    click.option("--ready-http", metavar="PORT/PATH", help="HTTP endpoint to request to check readiness"),
    click.option("--ready-tcp", metavar="PORT", help="TCP port that must be open for the readiness check to pass"),
    *_timing_options("ready", "readiness check"),
    click.option("--pre-stop-cmd", help="Command to execute in the container before it is stopped"),
    click.option(
        "--drain-delay", type=DURATION, help="Time from the last new connection to the stop signal (default 0s)"
    ),
)


def with_health(container: ContainerSpec, flags: Mapping[str, Any]) -> ContainerSpec:
    """Apply the health flags to a container spec. Raises InvalidArgument."""
    hook, delay = flags.get("pre_stop_cmd"), flags.get("drain_delay")
    return replace(
        container,
        healthcheck=_updated_check(container.healthcheck, flags, "health"),
        readiness=_updated_check(container.readiness, flags, "ready"),
        pre_stop=container.pre_stop if hook is None else words_of("--pre-stop-cmd", hook),
        drain_delay_seconds=container.drain_delay_seconds if delay is None else delay,
    )


def _updated_check(config: HealthConfig, flags: Mapping[str, Any], prefix: str) -> HealthConfig:
    values = {
        "test": _test(flags, prefix),
        "interval_seconds": flags.get(f"{prefix}_interval"),
        "timeout_seconds": flags.get(f"{prefix}_timeout"),
        "retries": flags.get(f"{prefix}_retries"),
        "start_period_seconds": flags.get(f"{prefix}_start_period"),
        "start_interval_seconds": flags.get(f"{prefix}_start_interval"),
    }
    changes = {name: value for name, value in values.items() if value is not None}
    if prefix == "health" and flags.get("no_healthcheck"):
        if changes:
            raise InvalidArgument("--no-healthcheck conflicts with --health-* options", remedy="Remove one of them.")
        return HealthConfig(test=("NONE",))
    if changes and config.test == ("NONE",):
        config = HealthConfig()
    # Removing the test also removes its settings.
    if changes.get("test") == () and len(changes) == 1:
        return HealthConfig()
    return without_unused_headers(replace(config, **changes))


def _test(flags: Mapping[str, Any], prefix: str) -> tuple[str, ...] | None:
    """Return the test that the flags specify; () for an empty command, which removes the check."""
    kinds = {"cmd": "CMD-SHELL", "http": "HTTP", "tcp": "TCP"}
    texts = ((kind, flags.get(f"{prefix}_{flag}")) for flag, kind in kinds.items())
    tests = [(kind, text) for kind, text in texts if text is not None]
    if not tests:
        return None
    if len(tests) > 1:
        names = f"--{prefix}-cmd, --{prefix}-http and --{prefix}-tcp"
        raise InvalidArgument(f"{names} are mutually exclusive", remedy="Specify only one of them.")
    kind, text = tests[0]
    return (kind, text) if text else ()
