"""Build planning: plans, early rejections, cache keys and cache eviction."""

from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.complexity.growth import GROWTH_MAX, growth
from lib.harness.examples import examples

from pyswarm.agent_runtime.builder.plan import pruning
from pyswarm.agent_runtime.builder.plan.cache_keys import key_of
from pyswarm.agent_runtime.builder.plan.pruning import STEP, Record, select_for_prune
from pyswarm.agent_runtime.builder.plan.stages import plan
from pyswarm.agent_runtime.builder.plan.steps import BaseImageRef, Options, Plan, Step
from pyswarm.common.dockerfile.flags import Platform
from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.proto.errors import InvalidArgument

AMD, ARM = Platform("amd64"), Platform("arm64")
DAY, GB = 86400, 10**9


def planned(text: str, **options: Any) -> Plan:
    wanted, bases = Options(**{"native": AMD, "platform": AMD} | options), {}
    while not isinstance(found := plan(parse_dockerfile(text), wanted, bases), Plan):
        for image in found.images:
            config = {"Env": ["PATH=/bin", "OF=base"]}
            bases[image] = {
                "architecture": image.platform.architecture,
                "config": config,
                "rootfs": {"diff_ids": ["x"]},
            }
    return found


def last(text: str, **options: Any) -> Step:
    return [*planned(text, **options).stages.values()][-1].steps[-1]


def test_only_the_stages_that_the_target_needs_are_planned_in_dependency_order() -> None:
    text = "FROM a AS one\nCOPY --from=two x y\nFROM b AS two\nFROM c\nRUN --device=x y\n"
    text += "FROM ONE AS end\nCOPY --from=d x y"
    found = planned(text)
    assert [(number, stage.base) for number, stage in found.stages.items()] == [
        (1, BaseImageRef("docker.io/library/b:latest", AMD)),
        (0, BaseImageRef("docker.io/library/a:latest", AMD)),
        (-1, BaseImageRef("docker.io/library/d:latest", AMD)),
        (3, 0),
    ]
    assert list(planned(text, target="two").stages) == [1]
    assert [step.name for step in found.stages[0].steps][1] == "[one 2/2] COPY --from=two x y"


def test_args_apply_from_their_declaration_also_in_later_stages() -> None:
    text = "ARG V=1 HIDDEN=h\nFROM a:$V AS b\nARG V TARGETARCH OF=arg\nARG W=${V}x${HIDDEN}${OF:?}\nFROM b\nRUN x"
    step = last(text, arguments={"V": "2", "UNDECLARED": "u"})
    assert sorted(step.action.env) == ["OF=base", "PATH=/bin", "TARGETARCH=amd64", "V=2", "W=2xarg"]
    assert step.history == "RUN |4 V=2 TARGETARCH=amd64 OF=base W=2xarg /bin/sh -c x # buildkit"


@pytest.mark.parametrize(
    ("lines", "arguments", "buildkit", "classic"),
    [
        ("ARG OF", {"OF": "asked"}, "asked", "base"),
        ("ARG OF", {}, "base", "base"),
        ("ARG OF=", {}, "", "base"),
        ("ENV OF=env\nARG OF=arg", {}, "arg", "env"),
        ("ARG OF=arg\nENV OF=env", {"OF": "asked"}, "env", "env"),
        ("ARG OF=arg\nFROM b", {}, "base", "base"),  # each stage begins with its base's ENV again
        ("ARG OF=arg\nENV OF=env\nFROM b", {}, "env", "env"),
    ],
)
def test_the_later_of_arg_and_env_wins_but_env_always_does_in_the_classic_builder(
    lines: str, arguments: dict[str, str], buildkit: str, classic: str
) -> None:
    for is_classic, value in ((False, buildkit), (True, classic)):
        stages = planned(
            f"FROM a AS b\n{lines}\nENV COPY=$OF\nRUN x", arguments=arguments, is_classic=is_classic
        ).stages
        stage = [*stages.values()][-1]
        assert f"OF={value}" in stage.steps[-1].action.env
        assert stage.document["config"]["Env"][1:] == [f"OF={'env' if 'ENV' in lines else 'base'}", f"COPY={value}"]


def test_the_history_of_run_shows_the_value_that_the_command_gets() -> None:
    assert last("FROM a\nARG V=arg\nENV V=env\nRUN x").history == "RUN |1 V=env /bin/sh -c x # buildkit"


def test_an_image_for_another_platform_is_made_by_a_stage_for_this_one() -> None:
    found = planned("FROM --platform=$BUILDPLATFORM a AS b\nRUN x\nFROM a\nCOPY --from=b x y", platform=ARM)
    assert [stage.document["architecture"] for stage in found.stages.values()] == ["amd64", "arm64"]


def test_named_contexts_replace_images_and_stages() -> None:
    contexts = {"alpine": "docker-image://other:1", "src": ""}
    found = planned("FROM a AS src\nRUN no\nFROM alpine:latest\nCOPY --from=src x y", contexts=contexts)
    assert (found.stages[1].base.reference, found.needed) == ("docker.io/library/other:1", {"src": ("/",)})


@pytest.mark.parametrize(
    ("heredoc", "command", "script"),
    [
        ("<<-E\n\ta\n\tE", "a\n", None),
        ("python3 <<E >x\na\nE", "python3 <<E >x\na\nE", None),
        ("<<E\n#!/x\nE", "/dev/pipes/E", ("/dev/pipes/E", "#!/x\n")),
    ],
)
def test_a_heredoc_is_a_script_a_file_or_shell_input(heredoc: str, command: str, script: object) -> None:
    action = last(f'FROM a\nSHELL ["sh", "-ec"]\nRUN {heredoc}').action
    assert (action.words, action.script) == (("sh", "-ec", command), script)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("RUN --security=insecure x", "2:5: RUN --security=insecure is not supported"),
        ("RUN --network=host x", "2:5: network.host is not allowed"),
        ("RUN --mount=type=secret,id=k,required x", "2:13: secret k: not found"),
        ("RUN --mount=type=cache,target=/c,shraing=locked x", "2:13: invalid --mount: unexpected key 'shraing'"),
        ("RUN --mount=target=. x", "2:5: invalid mount target '/'"),
        ("FROM --platform=arm64 a\nRUN x", "3:1: RUN for linux/arm64 is not supported on this node"),
        ("FROM --platform=windows/amd64 a", "2:6: building images for windows"),
        ("FROM $UNSET", "2:6: base name"),
        ("COPY --from=$X a b", "2:13: variable expansion is not supported"),
        ("COPY --from=0 a b", "2:13: circular dependency"),
        ("COPY --chmod=9 a b", "2:6: invalid chmod"),
        ("COPY http://a/b c", "2:6: the source of COPY can't be a URL"),
        ("ADD --checksum=sha256:0 a b", "2:5: invalid checksum"),
        ("EXPOSE http", "2:8: invalid port"),
        ("RUN x\n" * 125, "126:1: the image would have more than 125 layers"),
    ],
)
def test_planning_rejects_invalid_instructions(text: str, message: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^Dockerfile:{message}"):
        planned(f"FROM a\n{text}")


def key(text: str, below: str = "below", contents: str = "", **options: Any) -> str:
    return key_of(last(f"FROM a AS s\nFROM a AS t\nFROM a\n{text}", **options).action, below, [contents], None)


def test_a_key_depends_on_a_steps_arguments_and_inputs() -> None:
    runs = ["RUN x", "RUN y", "ENV a=b\nRUN x", "ARG a=c\nRUN x", "USER u\nRUN x", "WORKDIR /w\nRUN x"]
    runs += ["RUN --network=none x", "RUN --mount=type=cache,target=/c x", "WORKDIR /w", "USER u\nWORKDIR /w"]
    copies = ["COPY a b", "COPY a b/", "COPY --chown=1 a b", "COPY --chmod=1 a b", "COPY --link a b", "ADD a b"]
    keys = [*map(key, runs + copies), key("RUN x", below="other"), key("COPY a b", contents="other")]
    keys += [key("RUN x", arguments={"BUILDKIT_SANDBOX_HOSTNAME": "h"}), key("RUN x", hosts=["db"])]
    assert len(set(keys)) == len(keys)


def test_a_key_does_not_depend_on_names_proxies_or_what_only_the_config_has() -> None:
    assert key("LABEL a=b\nEXPOSE 1\nrun  x", arguments={"http_proxy": "p", "OTHER": "o"}) == key("RUN x")
    assert key("COPY --from=s a b") == key("COPY --from=t a b")
    assert key("COPY --link a b", below="other") == key("COPY --link a b")


_KEYWORDS = st.sampled_from(
    ["FROM", "RUN", "COPY", "ADD", "ENV", "ARG", "EXPOSE", "WORKDIR", "USER", "VOLUME", "HEALTHCHECK", "CMD"]
)
_FLAGS = [
    "--from=0",
    "--from=a",
    "--mount=type=ssh",
    "--mount=type=secret",
    "--mount=dst=$a,ro=x",
    "--chmod=",
    "--retries=²",
]
_WORDS = st.sampled_from([*_FLAGS, "a", "a=$a", "${", "''", "CMD", "AS", "http://", "git@a:b#-", "[]", "<<", ".."])


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(st.tuples(_KEYWORDS, st.lists(_WORDS, min_size=1, max_size=3)), max_size=3))
def test_any_dockerfile_ends_in_a_plan_or_a_message(lines: list[tuple[str, list[str]]]) -> None:
    with suppress(InvalidArgument):
        assert planned("FROM a\n" + "\n".join(f"{keyword} {' '.join(words)}" for keyword, words in lines)).stages


def record(name: str, gigabytes: float, days: float, kind: str = STEP, **more: Any) -> Record:
    return Record(name, kind, "", int(gigabytes * GB), 0, (100 - days) * DAY, **more)


def _many_stages(size: int) -> Any:
    stages = "".join(f"FROM a AS s{n}\nARG A{n}=1\nRUN x\n" for n in range(size))
    mounts = " ".join(f"--mount=from=s{n},target=/{n}" for n in range(size))
    return partial(planned, f"{stages}FROM a\nRUN {mounts} x")


def _many_records(size: int) -> Any:
    return partial(select_for_prune, [record(str(n), 1, n, parent=str(n - 1)) for n in range(size)], lambda _: True)


@pytest.mark.long
@pytest.mark.parametrize("shape", [_many_stages, _many_records])
def test_planning_cost_grows_linearly(shape: Any) -> None:
    assert growth(shape, (10, 100)) <= GROWTH_MAX


@pytest.mark.parametrize(("keep_bytes", "evicted"), [(0, ["old", "child", "new"]), (25, ["old", "child"]), (40, [])])
def test_a_prune_stops_at_the_space_to_keep_and_spares_what_is_in_use(keep_bytes: int, evicted: list[str]) -> None:
    def record(id: str, used_at: float, **fields: object) -> pruning.Record:
        return pruning.Record(id, pruning.STEP, "", 10, 0, used_at, **fields)

    records = [record("busy", 0, is_in_use=True), record("old", 1), record("child", 2, parent="old"), record("new", 3)]
    assert [each.id for each in pruning.select_for_prune(records, lambda _: True, keep_bytes)] == evicted


def test_a_full_prune_also_takes_records_that_free_nothing() -> None:
    shared = pruning.Record("shared", pruning.STEP, "", 10, 0, 0, is_shared=True)
    assert pruning.select_for_prune([shared], lambda _: True) == [shared]
    assert pruning.select_for_prune([shared], lambda _: False) == []
