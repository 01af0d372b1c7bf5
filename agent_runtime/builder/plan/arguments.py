"""Build arguments: predefined ones, global ones before the first FROM, and those that a stage declares."""

from collections.abc import Iterable, Mapping

from pyswarm.agent_runtime.builder.plan.steps import Options
from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.image_config import ImageConfigBuilder
from pyswarm.common.dockerfile.instructions import FRONTEND_REMEDY, Dockerfile, is_supported_frontend
from pyswarm.common.dockerfile.lines import Instruction
from pyswarm.common.dockerfile.words import expand
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument

_PROXIES = ("http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy")
_YEAR_10000 = 253402300800


def global_arguments(dockerfile: Dockerfile, options: Options, budget: Budget) -> dict[str, str]:
    """Return the variables that FROM lines can use. Raises InvalidArgument."""
    frontend = options.arguments.get("BUILDKIT_SYNTAX")
    if frontend and not is_supported_frontend(frontend):
        raise InvalidArgument(f"BUILDKIT_SYNTAX: the frontend {frontend} is not supported", remedy=FRONTEND_REMEDY)
    variables = {"TARGETSTAGE": options.target or dockerfile.stages[-1].name or "default"}
    for side, platform in (("BUILD", options.native), ("TARGET", options.platform)):
        parts = {"PLATFORM": str(platform), "OS": "linux", "ARCH": platform.architecture, "VARIANT": platform.variant}
        variables |= {side + name: value for name, value in (parts | {"OSVERSION": ""}).items()}
    variables = {name: options.arguments.get(name, value) for name, value in variables.items()}
    for instruction in dockerfile.arguments:
        for name, equals, default in (value.partition("=") for value in instruction.values):
            if name in options.arguments:
                variables[name] = options.arguments[name]
            elif equals:
                variables[name] = expand(default, variables, instruction.place, dockerfile.escape, budget=budget)
    return variables


def declare(
    instruction: Instruction,
    settings: ImageConfigBuilder,
    declared: dict[str, str],
    global_args: Mapping[str, str],
    options: Options,
) -> str:
    """Add an ARG's variables to a stage, and return its history line.

    In BuildKit an ARG with a value hides an earlier ENV for the rest of the stage, but not in the image. In the classic
    builder ENV always wins.
    """
    history = []
    for raw_name, equals, default in (value.partition("=") for value in instruction.values):
        name = settings.expanded(raw_name, instruction)
        value = options.arguments.get(name)
        if value is None:
            value = settings.expanded(default, instruction) if equals else global_args.get(name)
        if value is not None:
            declared[name] = value
            settings.variables[name] = settings.env.get(name, value) if options.is_classic else value
        history.append(name if value is None else f"{name}={value}")
        settings.budget.charge_texts(history[-1:], instruction.place)
    return f"ARG {' '.join(history)}"


def proxies(values: Mapping[str, str]) -> tuple[str, ...]:
    """Return the proxy variables that every RUN gets without an ARG, in both lower and upper case."""
    provided = {name: value for name, value in values.items() if name.lower() in _PROXIES}
    variables = {
        variant: value for name, value in provided.items() for variant in (name.lower(), name.upper())
    } | provided
    return tuple(f"{name}={value}" for name, value in sorted(variables.items()))


def unused(dockerfile: Dockerfile, options: Options, planned: set[str]) -> tuple[str, ...]:
    """Return the given arguments that are not predefined and that no ARG declares, even in a skipped stage."""
    instructions = (line for stage in dockerfile.stages for line in stage.instructions if line.keyword == "ARG")
    declared = planned | {value.partition("=")[0] for line in instructions for value in line.values}
    return tuple(
        name
        for name in sorted(options.arguments.keys() - declared - {"SOURCE_DATE_EPOCH"})
        if name.lower() not in _PROXIES and not name.startswith("BUILDKIT_")
    )


def epoch(variables: Mapping[str, str]) -> int | None:
    """Raises InvalidArgument."""
    text = variables.get("SOURCE_DATE_EPOCH", "")
    seconds = whole_number(text, maximum=_YEAR_10000 - 1)
    if text and seconds is None:
        raise InvalidArgument(
            f"invalid SOURCE_DATE_EPOCH: {text}", remedy="Use a Unix timestamp, as `date +%s` prints."
        )
    return seconds


def author(instructions: Iterable[Instruction]) -> dict[str, str]:
    """Return what MAINTAINER adds to an image's config."""
    authors = [line.values[0] for line in instructions if line.keyword == "MAINTAINER"]
    return {"author": authors[-1]} if authors else {}
