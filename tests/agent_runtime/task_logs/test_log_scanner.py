"""The scanner finds exactly what reading every line finds, however the output was split into writes and files."""

import random
from pathlib import Path

import pytest

from pyswarm.agent_runtime.container.logs.file import ContainerLog
from pyswarm.agent_runtime.container.logs.format import LONGEST_LINE_BYTES
from pyswarm.agent_runtime.container.logs.reader import read_log
from pyswarm.agent_runtime.task_logs import scanner
from pyswarm.agent_runtime.task_logs.scanner import LogScanner
from pyswarm.common.rules.tasks.log_search import LineSelector, check_search
from pyswarm.proto.errors import InvalidArgument

Found = list[tuple[float, str, bytes, bool]]


def scan(directory: Path, text: str, *, since: float = 0, until: float = 0, **options: int) -> Found:
    steps = LogScanner(lambda: directory, LineSelector(text, **options), since=since, until=until).scan()
    excerpts = [excerpt for step in steps for excerpt in step.excerpts]
    return [(at, stream, line, near) for at, stream, data, near in excerpts for line in data.split(b"\n")]


def write_at_random(directory: Path, chance: random.Random) -> ContainerLog:
    log = ContainerLog(directory, max_file_bytes=chance.choice([0, 5000]), max_files=1000)
    hit_rate, write_bytes = chance.choice([0.003, 0.03, 0.6]), chance.choice([6, 30, 500])
    words = [b"", b"a line", b"need", b"le", b"x" * 50]
    pending = {
        stream: b"\n".join(b"a needle!" if chance.random() < hit_rate else chance.choice(words) for _ in range(count))
        for stream, count in (("stdout", 400), ("stderr", chance.choice([3, 300])))
    }
    now = 1.0
    while streams := [stream for stream, data in pending.items() if data]:
        stream, size = chance.choice(streams), chance.randint(1, write_bytes)
        log.append(pending[stream][:size], stream, now := now + 1)
        pending[stream] = pending[stream][size:]
    log.close()
    return log


@pytest.mark.parametrize("seed", range(20))
async def test_a_search_equals_reading_every_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int):
    chance = random.Random(seed)
    monkeypatch.setattr(scanner, "SPAN_BYTES", chance.choice([100, 2000, 100_000]))
    log = write_at_random(tmp_path / "log", chance)
    everything = [line async for batch in read_log(log) for joined in batch for line in joined.split_lines()]
    third = everything[len(everything) // 3].timestamp

    for context, since, until in ((0, 0, 0), (2, 0, 0), (40, 0, 0), (3, third, 2 * third)):
        lines = [line for line in everything if since <= line.timestamp < (until or 1e9)]
        hits = {number for number, line in enumerate(lines) if b"needle" in line.data}
        shown = sorted({near for hit in hits for near in range(hit - context, hit + context + 1)})
        expected = [(*lines[number], number not in hits) for number in shown if 0 <= number < len(lines)]

        assert scan(log.directory, "needle", context=context, since=since, until=until) == expected
        assert scan(log.directory, "", since=since, until=until) == [(*line, False) for line in lines]


def a_log(directory: Path, *writes: bytes) -> Path:
    log = ContainerLog(directory / "log", max_file_bytes=0, max_files=1)
    for number, data in enumerate(writes):
        log.append(data, "stdout", 1.0 + number)
    log.close()
    return log.directory


@pytest.mark.parametrize(
    ("text", "ignore_case", "expected"),
    [
        ("error", False, []),
        ("error", True, ["ERROR one"]),
        ("größe", True, ["İİ GRÖSSE"]),
        ("(a+)+$", False, ["literally (a+)+$"]),
        (".", False, []),
    ],
)
def test_the_text_is_no_pattern_and_case_counts_by_default(tmp_path: Path, text: str, ignore_case: bool, expected):
    directory = a_log(tmp_path, f"ERROR one\nİİ GRÖSSE\n{'a' * 100}!\nliterally (a+)+$\n".encode() + b"\xff\n")
    assert [line.decode() for _, _, line, _ in scan(directory, text, ignore_case=ignore_case)] == expected


def test_a_line_without_an_end_is_searched_in_parts(tmp_path: Path):
    directory = a_log(tmp_path, *[b"x" * 300_000] * 9, b"needle")
    ((_, _, line, _),) = scan(directory, "needle")
    assert len(line) == 9 * 300_000 + 6 - 2 * LONGEST_LINE_BYTES


def test_output_without_a_hit_is_not_split_into_lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    directory = a_log(tmp_path, *[b"hay\n"] * 5000, b"needle\n", *[b"hay\n"] * 5000)
    decoded, decode = [], scanner.decode
    monkeypatch.setattr(scanner, "decode", lambda entries: decoded.extend(decode(entries)) or decode(entries))

    assert len(scan(directory, "needle", context=3)) == 7
    assert len(decoded) < 100


@pytest.mark.parametrize(
    ("text", "context"), [("a\nb", 0), ("x" * 257, 0), ("\udcff", 0), ("x", -1), ("x", 101), ("", 1)]
)
def test_a_search_that_cannot_work_is_refused(text: str, context: int):
    with pytest.raises(InvalidArgument) as raised:
        check_search(text, context)
    assert raised.value.remedy
