"""Dockerfiles are parsed as BuildKit parses them, and errors show their location."""

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.images.dockerfile_oracle import ours, theirs

from pyswarm.common.dockerfile.instructions import parse_dockerfile
from pyswarm.common.dockerfile.location import InvalidDockerfile

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    "text",
    [
        "\ufeff# Escape = `\nfrom a\nRUN a `\n  b \\\nENV a=b` c",
        "# a comment\n# escape=`\nRUN a \\\n b",
        "# escape=`\n# escape=`\nFROM a",
        "RUN a \\  \n  # gone\n\n   b \\",
        "RUN a \\\\\nRUN b\r\nRUN c \\\r\n d",
        "RUN --mount=a='b c' --x\\ y -- --z",
        'RUN ["a", 1]',
        "RUN ['a']\nCMD []\nENTRYPOINT [\"a\\u00e9\"]\nRUN [ -f x ]",
        'ENV a b  c\nENV a=1 b="2 3" c=\'4 \\\' d=\\ e\nLABEL "a b"=c',
        "ENV a=b c",
        "ENV a",
        "FROM a\nUNKNOWN",
        "RUN <<A cat && <<-'B' x\n1\nA\n\t2\n\tB\nCOPY <<eo'f' /x\n$y\neof",
        'RUN echo "<<X" <<<Y\nRUN ["<<Z"]\nCMD <<X',
        "ONBUILD RUN 3<<E\n# kept\n\nE\nONBUILD copy a b",
        "RUN <<E\nnever ends",
        'HEALTHCHECK --retries=1 CMD ["a"]\nHEALTHCHECK cmd a  b\nHEALTHCHECK NONE',
        'COPY "a b" c\nADD ["a b", "c"]\nVOLUME a b\nEXPOSE 1 2\nUSER a b\nARG a b="c d"',
    ],
)
def test_a_dockerfile_is_read_as_buildkit_reads_it(text: str) -> None:
    assert ours(text) == theirs(text)


_KEYWORDS = st.from_regex("FROM|run|COPY|ADD|ENV|LABEL|ARG|CMD|EXPOSE|VOLUME|USER|WORKDIR|SHELL", fullmatch=True)
# No words after a JSON array: the oracle drops them, and here they make the whole line the shell's.
_WORDS = st.sampled_from(
    ["a", "a=b", 'c="d e"', "'f g'", "$h", "--x=y", '--z="1 2"', "--", "[", "\\\n", "\\\n#c\n", "\\ ", "#", "é"]
)
_LINES = st.builds(lambda keyword, words: " ".join((keyword, *words, "z=z")), _KEYWORDS, st.lists(_WORDS, max_size=5))
_OTHERS = st.sampled_from(
    ["", "  # c", "RUN <<E\n a\\\nE", "COPY <<-'F' x\n\t#\n\tF", "ONBUILD ENV a b", 'CMD ["a", "b"]']
)


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(_LINES | _OTHERS, max_size=4))
def test_generated_files_are_read_as_buildkit_reads_them(lines: list[str]) -> None:
    text = "\n".join(["FROM a", *lines])
    assert ours(text) == theirs(text)


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(_KEYWORDS | _WORDS | st.sampled_from(["\n", " ", "<<", "ONBUILD ", '"']) | st.text(max_size=3)))
def test_any_text_ends_in_stages_or_a_message(fragments: list[str]) -> None:
    with suppress(InvalidDockerfile):
        assert parse_dockerfile("FROM a\n" + "".join(fragments)).stages


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("FROM a\nRNU x", "2:1: unknown instruction: RNU"),
        ("RUN x", "1:1: no build stage"),
        ("FROM a b", "1:1: FROM requires either one or three"),
        ("FROM a AS 1b", "1:11: invalid name for build stage"),
        ("FROM a AS b\nFROM a as B", "2:11: duplicate stage name b"),
        ("FROM a\nCOPY --link --link a b", "2:6: duplicate flag"),
        ("FROM a\nCOPY --from a b c", "2:6: missing a value on flag"),
        ("FROM a\nCOPY a", "2:1: COPY requires at least two"),
        ("FROM a\nCOPY a <<E\nE", "2:8: COPY cannot accept a heredoc"),
        ("FROM a\nSHELL sh", "2:7: SHELL requires the arguments to be in JSON"),
        ("FROM a\nONBUILD FROM b", "2:9: FROM isn't allowed"),
        ("FROM a\nHEALTHCHECK curl x", "2:13: HEALTHCHECK takes CMD"),
        ("# syntax=other/frontend\nFROM a", "1:10: the frontend other/frontend is not supported"),
    ],
)
def test_errors_have_line_and_column(text: str, message: str) -> None:
    with pytest.raises(InvalidDockerfile, match=f"^Dockerfile:{message}"):
        parse_dockerfile(text)


def test_the_caret_points_at_the_word_in_a_continued_line_too() -> None:
    with pytest.raises(InvalidDockerfile) as failure:
        parse_dockerfile("FROM a\nCOPY --link \\\n# --form\n\t--form=b c d", "app.Dockerfile")
    assert failure.value.message == "app.Dockerfile:4:2: unknown flag: --form\n 4 |  --form=b c d\n   |  ^"


def test_any_docker_frontend_version_is_accepted_and_checks_are_ignored() -> None:
    parsed = parse_dockerfile("#syntax=mirror.example/docker/dockerfile:1.7-labs@sha256:0\n#check=error=true\nFROM a")
    assert len(parsed.warnings) == 1


@pytest.mark.parametrize(("text", "named"), [("FROM\xa0a", "no-break space"), ("```dockerfile\nFROM a", "copied from")])
def test_stray_characters_from_copy_and_paste_are_named(text: str, named: str) -> None:
    with pytest.raises(InvalidDockerfile) as failure:
        parse_dockerfile(text)
    assert named in failure.value.remedy


@pytest.mark.parametrize(
    ("text", "named"), [("FROM a\r\nRUN <<E\r\nset -e\r\nE\r\n", "CR LF"), ("FROM a\nENV A=M\ufffdller", "not UTF-8")]
)
def test_damage_by_an_editor_causes_a_warning(text: str, named: str) -> None:
    (warning,) = parse_dockerfile(text).warnings
    assert warning.startswith("Dockerfile:2: ")
    assert named in warning
