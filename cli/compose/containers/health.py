"""Parse a service's `healthcheck`, `readiness`, `post_start` and `pre_stop`."""

from collections.abc import Iterator, Mapping

from pyswarm.cli.compose.document import Scalar, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import HEALTHCHECK, POST_START, PRE_STOP
from pyswarm.cli.compose.reader import Section
from pyswarm.common.validation.health import KINDS
from pyswarm.proto.model.spec import HealthConfig, Hook


def check_of(service: Section, key: str, warnings: Warnings) -> HealthConfig:
    """Return the check under `key`. Raises InvalidStackFile."""
    section = service.checked_section(key, HEALTHCHECK, warnings)
    test = _test(section)
    if section.flag("disable"):
        return HealthConfig(test=("NONE",))
    return HealthConfig(
        test=test,
        interval_seconds=section.duration("interval"),
        timeout_seconds=section.duration("timeout"),
        retries=section.integer("retries"),
        start_period_seconds=section.duration("start_period"),
        start_interval_seconds=section.duration("start_interval"),
        headers=_headers(section),
    )


def _headers(check: Section) -> tuple[str, ...]:
    """Parse a mapping, or a list of `Name: value`, in which a name can repeat."""
    node = check.get("headers")
    if isinstance(node, Table):
        return tuple(f"{name}: {value or ''}" for name, value, _ in check.pairs("headers"))
    if isinstance(node, Scalar):
        raise check.type_error("headers", node, "a mapping or a list", "Write headers: {Name: value}.")
    for item in check.items("headers"):
        if isinstance(item, Table):
            raise check.type_error("headers", item, "a list of strings", 'Quote each header: - "Name: value".')
    return check.texts("headers")


def _test(section: Section) -> tuple[str, ...]:
    node = section.get("test")
    if node is None:
        return ()
    if isinstance(node, Scalar):
        return ("CMD-SHELL", section.text("test"))
    test = section.texts("test")
    if test and test[0] not in KINDS:
        raise section.type_error("test", node, f"a string, or a list that begins with {', '.join(KINDS)}")
    return test


def post_start_of(service: Section, environment: Mapping[str, str], warnings: Warnings) -> Iterator[Hook]:
    """Yield the hooks. A variable without a value takes it from `environment`. Raises InvalidStackFile."""
    for item in service.items("post_start"):
        if not isinstance(item, Table):
            raise service.type_error("post_start", item, "a list of hooks", "Write - command: ….")
        hook = Section(item, service.name("post_start"))
        hook.check_keys(POST_START, warnings)
        if not (command := hook.words("command")):
            raise failure(hook.location, f"{hook.path} has no command", "Add command: with the command to run.")
        pairs = ((name, environment.get(name) if text is None else text) for name, text, _ in hook.pairs("environment"))
        env = tuple(f"{name}={text}" for name, text in pairs if text is not None)
        yield Hook(
            command, env, dir=hook.text("working_dir"), user=hook.text("user"), privileged=hook.flag("privileged")
        )


def pre_stop_of(service: Section, warnings: Warnings) -> tuple[str, ...]:
    """Return the command of the one hook under `pre_stop`. Raises InvalidStackFile."""
    node = service.get("pre_stop")
    if node is None or (isinstance(node, Sequence) and not node.items):
        return ()
    if not isinstance(node, Sequence) or len(node.items) != 1 or not isinstance(node.items[0], Table):
        raise service.type_error("pre_stop", node, "a list of one hook", "Write - command: ….")
    hook = Section(node.items[0], service.name("pre_stop"))
    hook.check_keys(PRE_STOP, warnings)
    command = hook.get("command")
    if command is None:
        raise failure(hook.location, f"{hook.path} has no command", "Add command: with the command to run.")
    words = hook.words("command")
    if not words:
        # Compose loads such a file too, and runs nothing: the Docker daemon rejects the exec when the container stops.
        warnings.ignore(hook.location, hook.path, "its command is empty")
        return ()
    # A string is run by a shell (Compose only splits it into words); a list is executed as it is.
    return ("/bin/sh", "-c", command.text) if isinstance(command, Scalar) else words
