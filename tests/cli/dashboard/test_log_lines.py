"""Log colours become fixed classes, and nothing else of an escape sequence reaches the page."""

import random
import re

import pytest

from pyswarm.cli.dashboard.log_lines import HIT_BYTES_MAX, LINE_BYTES_MAX, SEGMENTS_MAX, hit_segments, segments_of


@pytest.mark.parametrize(
    ("line", "segments"),
    [
        (b"", ()),
        (b"<b>plain</b>\r", (("<b>plain</b>", ""),)),
        (b"a\x1b[1;31mb\x1b[22mc\x1b[md", (("a", ""), ("b", "bold fg-1"), ("c", "fg-1"), ("d", ""))),
        (b"\x1b[92;104ma\x1b[39mb", (("a", "bg-12 fg-10"), ("b", "bg-12"))),
        (b"\x1b[38;5;9ma\x1b[38;5;200mb", (("a", "fg-9"), ("b", ""))),
        (b"\x1b[38;2;1;4;31;3ma", (("a", "italic"),)),
        (b"\x1b[2J\x1b[?25la\x1b(Bb\x1b[>4;2mc", (("abc", ""),)),
        (b"\x1b]8;;http://link.test\x1b\\a\x1b]52;c;eA==\x07b", (("ab", ""),)),
        (b"a\x1b[31", (("a", ""),)),
        (b"a\rb\x00\xff\xe2\x80\xae", (("a\\rb\\u0000\ufffd\\u202e", ""),)),
    ],
)
def test_a_line_is_split_by_its_colours(line: bytes, segments: object):
    assert segments_of(line) == segments


def test_a_long_line_is_cut_and_says_so():
    assert segments_of(b"x" * (LINE_BYTES_MAX + 7)) == (
        ("x" * LINE_BYTES_MAX, ""),
        (" … 7 more bytes, which a search finds", "dim"),
    )


@pytest.mark.parametrize("before", [0, LINE_BYTES_MAX + 1, 3 * HIT_BYTES_MAX])
@pytest.mark.parametrize("after", [0, 3 * HIT_BYTES_MAX])
def test_a_hit_is_shown_wherever_it_is_in_its_line(before: int, after: int):
    segments = hit_segments(b"x" * before + b"Need.le" + b"y" * after, "nEED.")
    assert [text for text, classes in segments if classes == "mark"] == ["Need."]
    assert any("bytes" in text for text, _ in segments) == (before + after > HIT_BYTES_MAX)


def test_a_line_with_many_colours_keeps_its_text():
    segments = segments_of(b"\x1b[31ma\x1b[32mb" * 100)
    assert (len(segments), "".join(text for text, _ in segments)) == (SEGMENTS_MAX, "ab" * 100)


@pytest.mark.long
def test_any_bytes_give_printable_text_and_known_classes():
    rng = random.Random(179)
    pieces = [b"\x1b", b"\x1b[", b"\x1b]", b";", b":", b"m", b"38", b"5", b"1", b"9" * 5000, b"\x07", b"\xc2\x9b", b"?"]
    for _ in range(2000):
        line = b"".join(rng.choice([*pieces, rng.randbytes(1).replace(b"\n", b"")]) for _ in range(rng.randrange(20)))
        for text, classes in segments_of(line):
            assert not re.search(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]", text)
            assert all(re.fullmatch(r"[fb]g-(1[0-5]|\d)|bold|dim|italic|underline", name) for name in classes.split())
