"""Expand `$(NAME)` in variables, arguments and probes by Kubernetes' rules (pure).

`$(NAME)` stands for a variable's value, `$$` for one `$`, and everything else for itself, including a reference to an
unknown variable. A value that was substituted is not expanded again. Values may be secret, so no error contains one.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig

STRING_BYTES_MAX: Final = 128 * 1024 - 1
"""execve(2) refuses a longer argument or NAME=value string (MAX_ARG_STRLEN)."""
TOTAL_BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit on all arguments and variables together, with the usual stack limit of 8 MiB."""


class Reference(NamedTuple):
    """A reference to a variable: `$(NAME)`."""

    name: str

    def __str__(self) -> str:
        return f"$({self.name})"


def expand_command(
    env: Iterable[str], args: Iterable[str], secrets: Mapping[str, str]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return `env` and `args` expanded. A variable sees `secrets` and the variables before it; `args` see them all.

    Raises InvalidArgument if the result is too large for a process.
    """
    variables, expander = dict(secrets), _Expander()
    lines = []
    for line in env:
        name, equals, value = line.partition("=")
        if equals:
            variables[name] = expander.expand(value, variables, what=f"the variable {name}")
            lines.append(f"{name}={variables[name]}")
        else:
            variables.pop(name, None)
            lines.append(line)
    return tuple(lines), expander.expand_arguments(args, variables)


def with_expanded_probes(spec: ContainerSpec) -> ContainerSpec:
    """Return the spec with its `CMD` probes expanded, if it has `expand_variables`. Raises InvalidArgument.

    As in the kubelet (ExpandContainerCommandOnlyStatic), a probe sees each value as it is written, and a secret
    variable as empty.
    """
    if not spec.expand_variables:
        return spec
    variables = {reference.variable: "" for reference in spec.secrets if reference.variable}
    variables |= {name: value for name, equals, value in (line.partition("=") for line in spec.env) if equals}

    def expand(probe: HealthConfig) -> HealthConfig:
        if probe.test[:1] != ("CMD",):
            return probe
        return replace(probe, test=("CMD", *_Expander().expand_arguments(probe.test[1:], variables)))

    return replace(spec, healthcheck=expand(spec.healthcheck), readiness=expand(spec.readiness))


def check_variable_value(name: str, value: bytes, *, source: str) -> None:
    """Raise InvalidArgument unless a process can have this environment variable. `source` says where it comes from."""
    if b"\0" in value:
        problem = "contains a NUL byte"
    elif len(value) > (limit := STRING_BYTES_MAX - len(name.encode()) - 1):
        problem = f"is larger than {limit} bytes"
    else:
        return
    # A task's status has no field for a remedy, so it goes into the message.
    raise InvalidArgument(
        f"cannot set the environment variable {name}: {source} {problem}. Mount the secret as a file instead.",
        remedy="",
    )


def split_references(text: str) -> Iterator[str | Reference]:
    """Yield the literal parts and the references of `text`. `$$` is one `$`, and any other lone `$` is literal."""
    last_closer, start = text.rfind(")"), 0
    while (dollar := text.find("$", start)) >= 0:
        yield text[start:dollar]
        following = text[dollar + 1 : dollar + 2]
        if following == "(" and dollar < last_closer:
            start = text.find(")", dollar) + 1
            yield Reference(text[dollar + 2 : start - 1])
        else:
            start = dollar + (2 if following == "$" else 1)
            yield "$"
    yield text[start:]


def escape_references(text: str) -> str:
    """Escape `text` so that expansion returns it unchanged."""
    return text.replace("$", "$$")


class _Expander:
    """Expands the strings of one process, and stops as soon as they are too large: each line can double a value."""

    def __init__(self) -> None:
        self._total = 0

    def expand_arguments(self, args: Iterable[str], variables: Mapping[str, str]) -> tuple[str, ...]:
        return tuple(self.expand(word, variables, what=f"argument {at}") for at, word in enumerate(args, start=1))

    def expand(self, text: str, variables: Mapping[str, str], *, what: str) -> str:
        values, size = [], 0
        for part in split_references(text):
            value = part if isinstance(part, str) else variables.get(part.name, str(part))
            size += len(value)
            if size > STRING_BYTES_MAX:
                raise _too_large(f"{what} is", STRING_BYTES_MAX)
            values.append(value)
        self._total += size
        if self._total > TOTAL_BYTES_MAX:
            raise _too_large("the variables and arguments together are", TOTAL_BYTES_MAX)
        return "".join(values)


def _too_large(subject: str, limit: int) -> InvalidArgument:
    return InvalidArgument(
        f"after $(NAME) is expanded, {subject} larger than {limit} bytes. Pass large values in files.", remedy=""
    )
