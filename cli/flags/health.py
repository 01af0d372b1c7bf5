"""Service options for health checks, readiness checks and graceful stop, and how they change a spec."""

from collections.abc import Iterable
from functools import partial

from msgspec.structs import replace

from pyswarm.cli.flags.merge import Flags
from pyswarm.cli.flags.option_table import Option, given_fields, with_flags
from pyswarm.cli.flags.shell_words import words_of
from pyswarm.cli.flags.types import COUNT, DURATION, TIMEOUT
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, without_unused_headers


def _timing_options(prefix: str, noun: str) -> tuple[Option, ...]:
    return (
        Option(f"--{prefix}-interval", DURATION, f"Time between {noun}s (default 30s)", "interval_seconds"),
        Option(
            f"--{prefix}-timeout", TIMEOUT, f"Maximum time to allow one {noun} to run (default 30s)", "timeout_seconds"
        ),
        Option(f"--{prefix}-retries", COUNT, "Consecutive failures needed to fail the check (default 3)", "retries"),
    )


_HEALTH = (
    Option("--health-cmd", "TEXT", "Command to run to check health"),
    Option("--health-http", "PORT/PATH", "HTTP endpoint to request to check health"),
    Option("--health-tcp", "PORT", "TCP port that must be open for the health check to pass"),
    *_timing_options("health", "health check"),
    Option(
        "--health-start-period",
        DURATION,
        "Start period in which failures do not count (default 0s)",
        "start_period_seconds",
    ),
    Option(
        "--health-start-interval",
        DURATION,
        "Time between checks during the start period (default 5s)",
        "start_interval_seconds",
    ),
    Option("--no-healthcheck", "", "Disable any container-specified HEALTHCHECK"),
)
_READY = (
    Option("--ready-cmd", "TEXT", "Command to run to check readiness for connections"),
    Option("--ready-http", "PORT/PATH", "HTTP endpoint to request to check readiness"),
    Option("--ready-tcp", "PORT", "TCP port that must be open for the readiness check to pass"),
    *_timing_options("ready", "readiness check"),
)
_STOP = (
    Option(
        "--pre-stop-cmd",
        "TEXT",
        "Command to execute in the container before it is stopped",
        "pre_stop",
        partial(words_of, "--pre-stop-cmd"),
    ),
    Option(
        "--drain-delay",
        DURATION,
        "Time from the last new connection to the stop signal (default 0s)",
        "drain_delay_seconds",
    ),
)
HEALTH_OPTIONS = (*_HEALTH, *_READY, *_STOP)


def with_health(container: ContainerSpec, flags: Flags) -> ContainerSpec:
    """Apply the health flags to a container spec. Raises InvalidArgument."""
    healthcheck = _updated_check(container.healthcheck, flags, "health", _HEALTH)
    readiness = _updated_check(container.readiness, flags, "ready", _READY)
    return with_flags(replace(container, healthcheck=healthcheck, readiness=readiness), _STOP, flags)


def _updated_check(config: HealthConfig, flags: Flags, prefix: str, options: Iterable[Option]) -> HealthConfig:
    changes = given_fields(options, flags)
    if (test := _test(flags, prefix)) is not None:
        changes["test"] = test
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


def _test(flags: Flags, prefix: str) -> tuple[str, ...] | None:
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
