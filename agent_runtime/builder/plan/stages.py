"""Turn a Dockerfile into a plan: the stages that the target needs, with their arguments, triggers and configs.

Variables and triggers come from base images, so planning alternates with pulling: `plan` returns the images whose
configs it still needs. Everything that can be rejected is rejected here, before any step runs.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any

from msgspec.structs import replace

from pyswarm.agent_runtime.builder.plan import arguments
from pyswarm.agent_runtime.builder.plan.actions import Scope
from pyswarm.agent_runtime.builder.plan.instructions import steps_of
from pyswarm.agent_runtime.builder.plan.steps import (
    BaseImageRef,
    Copy,
    MissingImages,
    Options,
    Origin,
    Plan,
    Source,
    Stage,
    Step,
    reads_of,
)
from pyswarm.agent_runtime.bundle.defaults import PATH
from pyswarm.common.dockerfile.budget import Budget, BudgetExceeded
from pyswarm.common.dockerfile.flags import Platform, parse_platform
from pyswarm.common.dockerfile.image_config import ImageConfigBuilder
from pyswarm.common.dockerfile.instructions import Dockerfile, flags_of, parse_instructions
from pyswarm.common.dockerfile.lines import Instruction
from pyswarm.common.dockerfile.location import InvalidDockerfile
from pyswarm.common.dockerfile.urls import IMAGE
from pyswarm.common.dockerfile.words import expand
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidArgument

LAYERS_MAX = 125
"""Docker does not run images with more layers."""
IMAGES_MAX = 256
"""Maximum number of distinct images in one build: all are pulled at the same time."""
_DEPTH_MAX = 100
_STEPS_PER_TRIGGER_CHARACTER = 4

BaseConfigs = Mapping[BaseImageRef, Mapping[str, Any]]


def plan(dockerfile: Dockerfile, options: Options, bases: BaseConfigs) -> Plan | MissingImages:
    """Raises InvalidArgument."""
    planner = _Planner(dockerfile, options, bases)
    try:
        target = planner.stage(_target(dockerfile, options), dockerfile.stages[-1].start)
    except BudgetExceeded:
        raise
    except InvalidDockerfile:
        # The error may be caused by a variable that comes from a base image which has not been pulled yet.
        if not planner.missing_images:
            raise
    if planner.missing_images:
        return MissingImages(planner.missing_images)
    stages, document = planner.stages, planner.stages[target].document
    if options.labels:
        config = {**document["config"], "Labels": {**document["config"].get("Labels", {}), **options.labels}}
        stages[target] = replace(stages[target], document={**document, "config": config})
    epoch = arguments.epoch(planner.global_args | dict(options.arguments))
    unused = arguments.unused(dockerfile, options, planner.argument_names())
    proxies = arguments.proxies(options.arguments)
    return Plan(stages, _needed_patterns(stages), proxies, epoch, dockerfile.warnings, unused)


def _target(dockerfile: Dockerfile, options: Options) -> int:
    names = [stage.name for stage in dockerfile.stages]
    for name in filter(None, (options.target, *options.no_cache_stages)):
        if name.lower() not in names:
            available = ", ".join(filter(None, names))
            remedy = f"Available stages: {available}." if available else "The Dockerfile has no named stages."
            if similar := get_close_matches(name.lower()[:100], names, n=1):
                remedy = f"Did you mean {similar[0]}?"
            raise InvalidArgument(f'target stage "{name}" could not be found', remedy=remedy)
    return names.index(options.target.lower()) if options.target else len(names) - 1


class _Planner:
    def __init__(self, dockerfile: Dockerfile, options: Options, bases: BaseConfigs) -> None:
        self._file = dockerfile
        self._options = options
        self._bases = bases
        self._numbers = {stage.name: number for number, stage in enumerate(dockerfile.stages) if stage.name}
        self._contexts = {_familiar_name(name): name for name in options.contexts}
        self._images: dict[BaseImageRef | None, int] = {}
        """Numbers of the pseudo-stages for images that `--from` names directly."""
        self._declared: dict[int, dict[str, str]] = {}
        self._layers: dict[int, int] = {}
        self._in_progress: list[int] = []
        self._image_refs: set[BaseImageRef] = set()
        self._budget = Budget()
        self.global_args = arguments.global_arguments(dockerfile, options, self._budget)
        self.stages: dict[int, Stage] = {}
        self.missing_images: dict[BaseImageRef, Any] = {}

    def argument_names(self) -> set[str]:
        """Return the arguments that have a value globally or in a planned stage, also through ONBUILD."""
        return set(self.global_args).union(*self._declared.values())

    def stage(self, number: int, referrer: Instruction) -> int:
        if number in self._in_progress:
            name = self._file.stages[number].name or str(number)
            raise referrer.place.error(
                f"circular dependency detected on stage: {name}", "A stage cannot depend on itself.", name
            )
        if len(self._in_progress) >= _DEPTH_MAX:
            raise referrer.place.error(f"stage dependencies are more than {_DEPTH_MAX} deep", "Merge some stages.")
        if number not in self.stages:
            self._in_progress.append(number)
            self.stages[number] = self._plan_stage(number)
            self._in_progress.pop()
        return number

    def _plan_stage(self, number: int) -> Stage:
        parsed, options = self._file.stages[number], self._options
        start = parsed.start
        name, platform = self._base_of(start)
        # A named context overrides the stage of the same name.
        is_replaced = parsed.name in self._contexts
        base, first = self._base(parsed.name if is_replaced else name, platform, number, start)
        document = self._document(base, platform)
        config = {"WorkingDir": "/"} if base is None else dict(document["config"])
        self._charge_inherited(config, base, start)
        triggers = parse_instructions(config.pop("OnBuild", None) or (), f"ONBUILD of {name}")
        if not any(line.startswith("PATH=") for line in config.get("Env") or ()):
            config["Env"] = [*(config.get("Env") or ()), f"PATH={PATH}"]
        settings = ImageConfigBuilder(config, self._budget, self._file.escape)
        declared = self._declared[number] = dict(self._declared[base] if isinstance(base, int) else {})
        settings.variables = declared | settings.env
        stage_platform = Platform(document["architecture"], document.get("variant", ""))
        scope = Scope(settings, options, stage_platform, lambda name, referrer: self._origin(name, platform, referrer))
        instructions = () if is_replaced else (*triggers, *parsed.instructions)
        steps = [first, *steps_of(instructions, scope, declared, self.global_args)]
        self._count_layers(number, base, steps)
        document |= {"config": settings.config()} | arguments.author(instructions)
        label = parsed.name or (f"stage-{number}" if len(self._file.stages) > 1 else "")
        use_cache = not options.no_cache and parsed.name not in map(str.lower, options.no_cache_stages)
        return Stage(base, tuple(_numbered(steps, label)), document, use_cache)

    def _charge_inherited(self, config: Mapping[str, Any], base: BaseImageRef | int | None, start: Instruction) -> None:
        """Count the data that a stage inherits from its base: many stages may share one base."""
        for field_name in ("Env", "Labels", "ExposedPorts", "Volumes", "OnBuild"):
            self._budget.charge_texts(config.get(field_name) or (), start.place)
        self._budget.charge_texts(self._declared[base] if isinstance(base, int) else (), start.place)
        trigger_length = sum(map(len, config.get("OnBuild") or ()))
        self._budget.charge_steps(_STEPS_PER_TRIGGER_CHARACTER * trigger_length, start.place)

    def _base_of(self, start: Instruction) -> tuple[str, Platform]:
        name, requested = (
            expand(word, self.global_args, start.place, self._file.escape, budget=self._budget)
            for word in (start.values[0], flags_of(start).get("platform", [""])[0])
        )
        if not name:
            remedy = "Declare its ARG before the first FROM, with a value."
            raise start.place.error(f"base name ({start.values[0]}) should not be blank", remedy, start.values[0])
        with _with_location(start, "--platform"):
            return name, parse_platform(requested, self._options.native) if requested else self._options.platform

    def _base(
        self, name: str, platform: Platform, number: int, start: Instruction
    ) -> tuple[BaseImageRef | int | None, Step]:
        step = Step(start.written, start.place)
        if self._numbers.get(name.lower(), number) < number:
            return self.stage(self._numbers[name.lower()], start), step
        source = self._external_source(name, platform, start)
        if isinstance(source, str):
            copy_all = Copy(source, (Source("files", "/"),), "/")
            return None, replace(step, name=f"FROM {name}", action=copy_all, history="COPY / / # buildkit")
        return source, replace(step, name=f"FROM {source.reference}") if source else step

    def _external_source(self, name: str, platform: Platform, referrer: Instruction) -> BaseImageRef | str | None:
        """Return the image or the context of this name; None for scratch."""
        context = self._contexts.get(_familiar_name(name))
        if context is not None and not self._options.contexts[context].startswith(IMAGE):
            return context
        reference = name if context is None else self._options.contexts[context].removeprefix(IMAGE)
        if reference == "scratch":
            return None
        with _with_location(referrer, name):
            image = BaseImageRef(reference if _is_id(reference) else str(parse_reference(reference)), platform)
        self._image_refs.add(image)
        if len(self._image_refs) > IMAGES_MAX:
            message = referrer.place.show(f"the build uses more than {IMAGES_MAX} different images", name)
            raise BudgetExceeded(message, remedy="Split it into several builds.")
        if image not in self._bases:
            self.missing_images.setdefault(image, referrer.place)
        return image

    def _origin(self, name: str, platform: Platform, referrer: Instruction) -> Origin:
        if name.lower() in self._numbers:
            return self.stage(self._numbers[name.lower()], referrer)
        if name.isdecimal():
            number = whole_number(name, maximum=len(self._file.stages) - 1)
            if number is None:
                raise referrer.place.error(f"invalid stage index {name}", "Stages are counted from 0.", name)
            return self.stage(number, referrer)
        source = self._external_source(name, platform, referrer)
        if isinstance(source, str):
            return source
        if source not in self._images:
            self._images[source] = -1 - len(self._images)
            step = Step("", referrer.place, name=f"FROM {source.reference}" if source else "")
            self.stages[self._images[source]] = Stage(source, (step,), {})
        return self._images[source]

    def _document(self, base: BaseImageRef | int | None, platform: Platform) -> dict[str, Any]:
        inherited = self.stages[base].document if isinstance(base, int) else self._bases.get(base, {}) if base else {}
        variant = inherited.get("variant") if inherited.get("architecture") else platform.variant
        return {
            "architecture": str(inherited.get("architecture") or platform.architecture),
            "os": "linux",
            "config": inherited.get("config", {}),
            **({"variant": str(variant)} if variant else {}),
            **({"author": inherited["author"]} if inherited.get("author") else {}),
        }

    def _count_layers(self, number: int, base: BaseImageRef | int | None, steps: Sequence[Step]) -> None:
        count = self._layers[base] if isinstance(base, int) else 0
        if isinstance(base, BaseImageRef) and base in self._bases:
            count = len(self._bases[base]["rootfs"]["diff_ids"])
        for step in steps:
            count += step.action is not None
            if count > LAYERS_MAX:
                raise step.place.error(f"the image would have more than {LAYERS_MAX} layers", "Merge some steps.")
        self._layers[number] = count


@contextmanager
def _with_location(instruction: Instruction, word: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise instruction.place.error(error.message, error.remedy, word) from error


def _is_id(name: str) -> bool:
    digits = name.removeprefix("sha256:")
    return len(digits) in (12, 64) and not digits.strip("0123456789abcdef")


def _familiar_name(name: str) -> str:
    return name.lower().removeprefix("docker.io/").removeprefix("library/").removesuffix(":latest")


def _numbered(steps: Sequence[Step], label: str) -> Iterator[Step]:
    total, position = sum(bool(step.name) for step in steps), 0
    for step in steps:
        position += bool(step.name)
        counter = (f"{label} " if label else "") + f"{position:>{len(str(total))}}/{total}"
        yield replace(step, name=f"[{counter}] {step.name}") if step.name else step


def _needed_patterns(stages: Mapping[int, Stage]) -> dict[str, tuple[str, ...]]:
    needed: dict[str, set[str]] = {}
    for origin, pattern in (
        read for stage in stages.values() for step in stage.steps for read in reads_of(step.action)
    ):
        if isinstance(origin, str):
            # A name may look like a pattern, as `[id]` does.
            needed.setdefault(origin, set()).update((pattern, pattern.replace("[", "\\[")))
    return {name: tuple(sorted(patterns)) for name, patterns in needed.items()}
