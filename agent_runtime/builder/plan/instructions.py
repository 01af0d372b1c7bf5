"""Turn a stage's instructions into steps: each one's action, its progress label, and its entry in the image history."""

from collections.abc import Iterable, Iterator, Mapping

from pyswarm.agent_runtime.builder.plan import arguments
from pyswarm.agent_runtime.builder.plan.actions import Scope, copy_of, run_of
from pyswarm.agent_runtime.builder.plan.steps import Copy, Directory, Step
from pyswarm.common.dockerfile.lines import Instruction
from pyswarm.common.dockerfile.location import InvalidDockerfile
from pyswarm.common.dockerfile.urls import without_login
from pyswarm.proto.errors import InvalidArgument

_STEPS_PER_INSTRUCTION = 100
_STEPS_PER_PATTERN_CHARACTER = 4


def steps_of(
    instructions: Iterable[Instruction], scope: Scope, declared: dict[str, str], global_args: Mapping[str, str]
) -> Iterator[Step]:
    """Yield a step for each instruction, updating the scope's settings and the `declared` arguments as it goes.

    `global_args` are the arguments declared before the first FROM. Raises InvalidDockerfile.
    """
    for instruction in instructions:
        try:
            yield _step(instruction, scope, declared, global_args)
        except InvalidDockerfile:
            raise
        except InvalidArgument as error:
            raise instruction.place.error(error.message, error.remedy) from error


def _step(instruction: Instruction, scope: Scope, declared: dict[str, str], global_args: Mapping[str, str]) -> Step:
    keyword, place, settings = instruction.keyword, instruction.place, scope.settings
    text = without_login(instruction.written)
    # Each mount is resolved in the working directory, and compared with the mounts before it.
    flag_count = len(instruction.flags)
    flag_steps = (flag_count + 1) * (len(settings.directory) + flag_count)
    settings.budget.charge_steps(_STEPS_PER_INSTRUCTION + flag_steps, place)
    if keyword == "RUN":
        run = run_of(instruction, scope)
        # The history repeats the arguments and the command, and the step's key repeats the user.
        settings.budget.charge_texts((*run.env, *declared.values(), *run.words, run.user), place)
        values = [f"{name}={settings.variables[name]}" for name in declared]
        build_args = [f"|{len(values)}", *values] if values else []
        return Step(text, place, " ".join(("RUN", *build_args, *run.words, "# buildkit")), run, text)
    if keyword in ("COPY", "ADD"):
        copy = copy_of(instruction, scope)
        settings.budget.charge_steps(_STEPS_PER_PATTERN_CHARACTER * _pattern_length(copy), place)
        flags = [f"--{name}={value}" for name, value in (("chown", copy.owner), ("chmod", copy.mode)) if value]
        sources = [f"<<{src.name}" if src.kind == "text" else without_login(src.value) for src in copy.sources]
        destination = settings.expanded(instruction.values[-1], instruction)
        words = (keyword, *["--parents"] * copy.keeps_parents, *flags, *sources, destination, "# buildkit")
        return Step(text, place, " ".join(words), copy, text)
    if keyword == "ARG":
        return Step(text, place, arguments.declare(instruction, settings, declared, global_args, scope.options))
    if keyword in ("MAINTAINER", "FROM"):
        return Step(text, place, f"{keyword} {instruction.values[0]}")
    history = settings.apply(instruction)
    if keyword == "WORKDIR" and settings.directory != "/":
        return Step(text, place, history, Directory(settings.directory, settings.user), history)
    return Step(text, place, "" if keyword == "ONBUILD" else history)  # BuildKit omits this entry too


def _pattern_length(copy: Copy) -> int:
    """Return the number of characters that are later matched against the files of a context."""
    return sum(len(source.value) for source in copy.sources if source.kind != "text") + sum(map(len, copy.excludes))
