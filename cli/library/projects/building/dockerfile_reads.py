"""Predict which images and context files a Dockerfile reads, without its base images.

A base image can define variables and ONBUILD triggers, so the builder may read other files. Callers must check its
requests with `covers`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.flags import run_mount
from pyswarm.common.dockerfile.image_config import clean_path
from pyswarm.common.dockerfile.instructions import Dockerfile, flags_of, parse_dockerfile
from pyswarm.common.dockerfile.lines import Instruction, heredoc_name
from pyswarm.common.dockerfile.location import InvalidDockerfile
from pyswarm.common.dockerfile.urls import IMAGE, is_web_address
from pyswarm.common.dockerfile.words import expand
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY, parse_reference
from pyswarm.proto.errors import InvalidReference
from pyswarm.proto.v1 import build_pb2 as pb

EVERYTHING = ("/",)


def predict_reads(dockerfile: Dockerfile, *, target: str, arguments: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Return the patterns that the target, and the stages that it needs, read from each source.

    "" is the main context. Any other source is an image or a named context, as FROM or `--from` spells it.
    Raises InvalidDockerfile.
    """
    names = [stage.name for stage in dockerfile.stages]
    reads = _Reader(dockerfile, arguments).reads_by_stage()
    pending = [names.index(target.lower()) if target and target.lower() in names else len(names) - 1]
    visited, patterns = set(pending), dict[str, set[str]]()
    while pending:
        for source, pattern in reads[pending.pop()]:
            if isinstance(source, str):
                # A name may look like a pattern, as `[id]` does.
                patterns.setdefault(source, set()).update(map(clean_path, (pattern, pattern.replace("[", "\\["))))
            elif source not in visited and source < len(names):
                visited.add(source)
                pending.append(source)
    return {source: tuple(sorted(paths)) for source, paths in patterns.items()}


def covers(predicted: Collection[str], requested: Sequence[str]) -> bool:
    """Whether the predicted patterns select every file that the requested ones do. No request means all files."""
    prefixes = tuple(f"{pattern.rstrip('/')}/" for pattern in predicted)
    return all(f"{clean_path(pattern)}/".startswith(prefixes) for pattern in requested or EVERYTHING)


def named_registries(request: pb.BuildRequest) -> set[str]:
    """Return the registries of the images that a build names, as far as the client has its Dockerfile."""
    addresses = (context.address for context in request.named_contexts.values())
    images = {address.removeprefix(IMAGE) for address in addresses if address.startswith(IMAGE)}
    with suppress(InvalidDockerfile):  # the builder reports it, or reads the Dockerfile from a remote context
        dockerfile = parse_dockerfile(request.dockerfile_text.decode(errors="replace"), "Dockerfile")
        sources = predict_reads(dockerfile, target=request.target, arguments=request.arguments)
        images |= sources.keys() - {"", "scratch", *request.named_contexts}
    registries = set()
    for image in images:
        # The rest of the name may have a variable that only the builder knows, such as TARGETARCH.
        first, slash, _ = image.partition("/")
        with suppress(InvalidReference):  # the builder reports it
            registries.add(parse_reference(f"{first}/image").registry if slash else DEFAULT_REGISTRY)
    return registries


class _Reader:
    def __init__(self, dockerfile: Dockerfile, arguments: Mapping[str, str]) -> None:
        self._dockerfile = dockerfile
        self._arguments = arguments
        self._budget = Budget()
        self._numbers = {stage.name: number for number, stage in enumerate(dockerfile.stages) if stage.name}
        self._globals: dict[str, str] = {}
        for instruction in dockerfile.arguments:
            self._assign(instruction, self._globals)

    def reads_by_stage(self) -> list[list[tuple[int | str, str]]]:
        """Return each stage's sources, as a stage number or a name, with the pattern that is read from each."""
        all_reads, all_variables = [], list[dict[str, str]]()
        for number, stage in enumerate(self._dockerfile.stages):
            base = self._expand(stage.start.values[0], stage.start, self._globals)
            parent = self._numbers.get(base.lower(), number)
            variables = dict(all_variables[parent]) if parent < number else {}
            self._budget.charge_texts(variables, stage.start.place)
            reads: list[tuple[int | str, str]] = [(parent if parent < number else base, "/")]
            for instruction in stage.instructions:
                self._assign(instruction, variables)
                reads += self._reads(instruction, variables)
            all_reads.append(reads)
            all_variables.append(variables)
        return all_reads

    def _assign(self, instruction: Instruction, variables: dict[str, str]) -> None:
        if instruction.keyword == "ENV":
            pairs = zip(instruction.values[::2], instruction.values[1::2], strict=False)
            variables |= {name: self._expand(value, instruction, variables) for name, value in pairs}
        elif instruction.keyword == "ARG":
            for name, equals, default in (value.partition("=") for value in instruction.values):
                fallback = self._expand(default, instruction, variables) if equals else self._globals.get(name)
                if (value := self._arguments.get(name, fallback)) is not None:
                    variables[name] = value

    def _reads(self, instruction: Instruction, variables: Mapping[str, str]) -> Iterator[tuple[int | str, str]]:
        if instruction.keyword in ("COPY", "ADD"):
            source = self._source(flags_of(instruction).get("from", [""])[0])
            for word in instruction.values[:-1]:
                if not (instruction.heredocs and heredoc_name(word)) and not is_web_address(word):
                    yield source, self._expand(word, instruction, variables)
        elif instruction.keyword == "RUN":
            for text in flags_of(instruction).get("mount", ()):
                try:
                    mount = run_mount(text, lambda word: self._expand(word, instruction, variables), instruction.place)
                except InvalidDockerfile:
                    continue  # it may be valid with the base image's variables; otherwise the builder reports it
                if mount.origin or mount.kind == "bind":
                    yield self._source(mount.origin), mount.source

    def _source(self, name: str) -> int | str:
        return int(name) if name.isdecimal() and len(name) < 10 else self._numbers.get(name.lower(), name)

    def _expand(self, word: str, instruction: Instruction, variables: Mapping[str, str]) -> str:
        try:
            return expand(word, variables, instruction.place, self._dockerfile.escape, budget=self._budget)
        except InvalidDockerfile:
            return word  # `${NAME:?}` may be set by the base image; otherwise the builder reports it
