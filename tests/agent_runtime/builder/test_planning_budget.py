"""Planning has a budget for the whole Dockerfile, whichever way the file multiplies its own text."""

import pytest

from pyswarm.agent_runtime.builder.plan.stages import plan
from pyswarm.agent_runtime.builder.plan.steps import Options, Plan
from pyswarm.common.dockerfile.flags import Platform
from pyswarm.common.dockerfile.image_config import changed_config
from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.common.dockerfile.patterns import ignore_patterns, walk
from pyswarm.proto.errors import InvalidArgument

OPTIONS = Options(native=Platform("amd64"), platform=Platform("amd64"))
BYTES, STEPS = "more than 16 MiB in total", "more than 5,000,000 steps"


def doubled(times: int, keyword: str = "ARG", letter: str = "a") -> str:
    return f"{keyword} a={letter}\n" + f"{keyword} a=$a$a\n" * times


def lines(template: str, count: int) -> str:
    return "".join(template.format(number) + "\n" for number in range(count))


def with_many_children(base: str, count: int = 100) -> str:
    children, copies = lines("FROM base AS s{0}", count), lines("COPY --from=s{0} a b", count)
    return f"FROM scratch AS base\n{base}{children}FROM scratch\n{copies}"


LARGE = "FROM scratch\n" + doubled(20)
HOSTILE = {
    "trimming": ("FROM scratch\n" + doubled(13) + "ARG v=$a$a\nARG w=${v#*${a}b}\n", STEPS),
    "trimming before FROM": (doubled(13) + "ARG v=$a$a\nARG w=${v%%b${a}*}\nFROM scratch\n", STEPS),
    "replacing": ("FROM scratch\n" + doubled(13) + "ARG v=$a$a\nARG w=${v//${a}b/c}\n", STEPS),
    "many cheap patterns": ("FROM scratch\n" + doubled(12) + lines("ARG w{0}=${{a##*?}}", 1000), STEPS),
    "ENV": (LARGE + lines("ENV e{0}=$a", 300), BYTES),
    "ENV on one line": (LARGE + "ENV " + lines("e{0}=$a \\", 300) + "z=1\n", BYTES),
    "LABEL": (LARGE + lines("LABEL l{0}=$a", 300), BYTES),
    "wide characters": ("FROM scratch\n" + doubled(18, letter="\U0001f600") + lines("ENV e{0}=$a", 20), BYTES),
    "ARG from before FROM": (doubled(20) + "FROM scratch\n" + "ARG a\n" * 300, BYTES),
    "RUN repeats the variables": (LARGE + "RUN true\n" * 100, BYTES),
    "CMD repeats the shell": (f'FROM scratch\nSHELL ["{"a" * 500_000}"]\n' + "CMD x\n" * 300, BYTES),
    "heredocs": (LARGE + lines("COPY <<E /f{0}\n$a\nE", 100), BYTES),
    "WORKDIR grows": ("FROM scratch\n" + doubled(16) + "WORKDIR $a\n" * 100, f"{BYTES}|{STEPS}"),
    "stages inherit": (with_many_children(doubled(19, "ENV")), BYTES),
    "ONBUILD": (with_many_children(doubled(17, "ENV") + "ONBUILD LABEL l=$a$a$a$a\n"), BYTES),
    "long ONBUILD": (with_many_children(f"ONBUILD USER {'u' * 100_000}\n"), STEPS),
    "port ranges": ("FROM scratch\nEXPOSE " + "1-65535 " * 1000, STEPS),
    "mounts": ("FROM scratch\nRUN " + "--mount=type=ssh " * 5000 + "true", STEPS),
    "COPY patterns": (LARGE + "COPY $a $a /\n", STEPS),
    "images": (
        "FROM scratch\nRUN " + lines("--mount=from=r.test/i{0},target=/m \\", 300) + "x",
        "256 different images",
    ),
    "instructions": ("FROM scratch\n" + "ARG a\n" * 100_000, "more than 10,000 instructions"),
    "arguments": ("FROM scratch\nARG " + "a " * 110_000, "more than 100,000 arguments"),
    "one long line": ("FROM scratch\nRUN " + "a " * 1_000_000, "longer than 1,048,576 characters"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", HOSTILE)
def test_a_file_that_exceeds_a_limit_is_refused_with_line_limit_and_remedy(name: str) -> None:
    text, limit = HOSTILE[name]
    with pytest.raises(InvalidArgument, match=rf"^(Dockerfile|ONBUILD of base):\d+:\d+: .*({limit})") as refusal:
        plan(parse_dockerfile(text), OPTIONS, {})
    assert refusal.value.remedy


def test_the_refusal_comes_before_the_base_image_is_pulled() -> None:
    with pytest.raises(InvalidArgument, match=BYTES):
        plan(parse_dockerfile("FROM r.test/base\n" + doubled(20) + lines("ENV e{0}=$a", 300)), OPTIONS, {})


@pytest.mark.long
def test_a_large_ordinary_file_is_within_the_budget() -> None:
    variables = lines("ENV NAME_{0}=/opt/some/long/path/to/version-{0}/bin:${{PATH#*:}}", 200)
    script = "COPY <<E /script\n" + "echo \"$NAME_1\" 'and so on'\n" * 10_000 + "E\n"
    text = f"FROM scratch\n{variables}EXPOSE 1-65535 1-65535/udp\n{script}" + "RUN make\n" * 100
    assert isinstance(plan(parse_dockerfile(text), OPTIONS, {}), Plan)


def test_the_changes_of_a_commit_have_the_same_budget() -> None:
    with pytest.raises(InvalidArgument, match=BYTES):
        changed_config({}, (doubled(19, "ENV") + lines("LABEL l{0}=$a", 300)).splitlines())


def test_an_ignore_file_with_too_many_patterns_is_refused_at_its_line() -> None:
    with pytest.raises(InvalidArgument, match=r"\.dockerignore:10002: the limit is 10,000 patterns"):
        ignore_patterns("# comment\n" + lines("p{0}", 20_000))


@pytest.mark.long
def test_patterns_that_all_apply_to_every_file_are_refused() -> None:
    files = [(f"f{number}", False) for number in range(100)]
    with pytest.raises(InvalidArgument, match="more than 5,000 steps for each file"):
        list(walk(lambda _: files, without=ignore_patterns(lines("**/p{0}", 10_000))))
