"""Variables, patterns of paths, and the instructions that change a config."""

import pytest

from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.flags import changed_mode
from pyswarm.common.dockerfile.image_config import changed_config
from pyswarm.common.dockerfile.location import InvalidDockerfile, SourceLocation
from pyswarm.common.dockerfile.patterns import ignore_patterns, matches_at_or_below, walk
from pyswarm.common.dockerfile.words import expand
from pyswarm.proto.errors import InvalidArgument

_PLACE = SourceLocation("Dockerfile", 1, ("ENV x",))
_VARIABLES = {"a": "foo.bar.baz", "e": ""}


@pytest.mark.parametrize(
    ("word", "expanded"),
    [
        (r"""$a'$a'"$e\$\n"\$a $""", r"foo.bar.baz$a$\n$a $"),
        ("${e:-x}${e-y}${u-z}${u:-${e:-'}'}}", "xz}"),
        ("${e:+x}${e+y}${u+z}${a:+w}${e?}", "yw"),
        ("${a#*.} ${a##*.} ${a%.*} ${a%%.*} ${a#x}", "bar.baz baz foo.bar foo foo.bar.baz"),
        (r"${a/ba?/-} ${a//./} ${a/o*a/} ${a//\*/x} ${e//*/x}", "foo.-.baz foobarbaz fz foo.bar.baz x"),
    ],
)
def test_a_word_is_expanded(word: str, expanded: str) -> None:
    assert expand(word, _VARIABLES, _PLACE, budget=Budget()) == expanded


@pytest.mark.parametrize("word", ["${a", "${}", "${a:x}", "${a^}", "${e:?}", "${u?why}", "'a", '"a', "${a:-" * 99])
def test_a_word_that_cannot_be_expanded_is_refused(word: str) -> None:
    with pytest.raises(InvalidDockerfile):
        expand(word, _VARIABLES, _PLACE, budget=Budget())


def test_a_variable_cannot_double_for_ever() -> None:
    with pytest.raises(InvalidDockerfile, match="becomes longer"):
        changed_config({}, ["ENV a=1", *["ENV a=$a$a"] * 40])


_TREE = {"": ["a.md", "b", "d/", "e/"], "d": ["a.md", "f/"], "d/f": ["[x]", "g.md"], "e": []}


def _children(folder: str) -> list[tuple[str, bool]]:
    return [(name.rstrip("/"), name.endswith("/")) for name in _TREE[folder]]


@pytest.mark.parametrize(
    ("ignored", "only", "left"),
    [
        ("*.md\n# b\n /e/ ", [], "b d d/a.md d/f d/f/[x] d/f/g.md"),
        ("**/*.md\n!d/a.md", [], "b d d/a.md d/f d/f/[x] e"),
        ("*\n!d/*/g*", [], "d d/f d/f/g.md"),
        ("!b\n[^d]*\nd/f/\\[x]\n**.md", [], "d d/f"),
        ("d/**", [], "a.md b d e"),
        ("", ["d/*/g.md", "e", "b/through"], "b d d/a.md d/f d/f/g.md e"),
        ("d", ["."], "a.md b e"),
    ],
)
def test_a_tree_is_walked_without_what_is_ignored(ignored: str, only: list[str], left: str) -> None:
    assert " ".join(walk(_children, without=ignore_patterns(ignored), only=only)) == left


def test_a_link_counts_on_the_way_to_a_source_and_not_inside_of_one() -> None:
    assert [matches_at_or_below([path], ["d/l/x", "d"]) for path in ("d", "d/l", "d/other", "e")] == [
        True,
        True,
        False,
        False,
    ]


def test_modes_are_changed_as_chmod_does() -> None:
    changed = [changed_mode(text, 0o644, is_directory=False) for text in ("0755", "u+x,go=", "a+X", "+x-w", "8", "z+x")]
    assert changed == [0o755, 0o700, 0o644, 0o555, None, None]


def test_instructions_change_a_config() -> None:
    changes = [
        "ENV a=new b=$a", "LABEL l 1 2", "EXPOSE 80 7-8/UDP", "WORKDIR ../x", "ENTRYPOINT e", "VOLUME /v",
        "STOPSIGNAL 9", "HEALTHCHECK --interval=1m --retries=2 CMD ok", "ONBUILD RUN y",
    ]  # fmt: skip
    assert changed_config({"Env": ["a=old"], "Cmd": ["c"], "WorkingDir": "/w/y"}, changes) == {
        "Env": ["a=new", "b=old"],
        "Labels": {"l": "1 2"},
        "ExposedPorts": {"80/tcp": {}, "7/udp": {}, "8/udp": {}},
        "WorkingDir": "/w/x",
        "Entrypoint": ["/bin/sh", "-c", "e"],
        "Volumes": {"/v": {}},
        "StopSignal": "9",
        "Healthcheck": {"Test": ["CMD-SHELL", "ok"], "Interval": 60 * 10**9, "Retries": 2},
        "OnBuild": ["RUN y"],
    }
    assert changed_config({}, ['CMD ["c"]', 'ENTRYPOINT ["e"]'])["Cmd"] == ["c"]


def test_an_ignore_file_works_however_it_was_saved() -> None:
    assert ignore_patterns("# keys\r*.key\r") == ignore_patterns("\ufeff*.key\r\n") == ["*.key"]
    with pytest.raises(InvalidArgument, match="NUL"):
        ignore_patterns("*.key\n".encode("utf-16").decode(errors="surrogateescape"))
