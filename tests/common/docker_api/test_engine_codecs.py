"""Filters, members, times, frames, events, `top` and statistics as Docker's API has them."""

import json
import stat
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.common.docker_api import events
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.frames import frame, log_parts
from pyswarm.common.docker_api.json_object import JsonObject, parse_json
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.docker_api.times import parse_timestamp, rfc3339
from pyswarm.engine.docker_json.file_stat import stat_json
from pyswarm.engine.docker_json.query_filters import parse_filters
from pyswarm.engine.docker_json.stats import stats_json
from pyswarm.engine.docker_json.top import top_json
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1.types_pb2 import LogLines

FEW = settings(max_examples=examples(40), deadline=None)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text("a=(*\\[\ud800", max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", "A", "label"]), inner),
    max_leaves=5,
)


@pytest.mark.parametrize("text", ['{"label": ["a=b", "c"]}', '{"label": {"a=b": true, "c": true}}'])
def test_all_labels_must_match_in_either_form(text: str) -> None:
    filters = parse_filters(text, ["label"])
    assert [filters.labels(each) for each in ({"a": "b", "c": "1"}, {"a": "b"}, {"a": "", "c": ""})] == [
        True,
        False,
        False,
    ]


def test_an_unknown_filter_is_refused_by_name() -> None:
    with pytest.raises(InvalidArgument, match="Invalid filter 'x'"):
        parse_filters('{"x": ["1"]}', ["label"])


@pytest.mark.parametrize(
    "pattern", ["(a+)+b", "(a|a)*b", ".*.*.*.*b", "a?" * 30 + "a" * 30, "(?x)(a|a) *b", "(a|a)(?#)*b"]
)
def test_a_pattern_that_could_hold_up_all_clients_is_refused(pattern: str) -> None:
    with pytest.raises(InvalidArgument, match="may take too long"):
        Filters({"name": (pattern,)}).pattern("name", "a" * 40)


def test_common_patterns_match() -> None:
    assert Filters({"name": ("[", r"^/?(web|db)-\d+.*$")}).pattern("name", "/web-12")


@FEW
@given(VALUES)
def test_any_json_is_read_or_refused(value: object) -> None:
    text = json.dumps(value)
    for read in ("text", "flag", "integer", "texts", "integers", "words", "text_map", "inner", "each", "by_key"):
        with suppress(InvalidArgument):
            repr(getattr(JsonObject(parse_json(text)), read)("a")).encode()
    with suppress(InvalidArgument):
        filters = parse_filters(text, ["a", "label"])
        filters.pattern("a", "abc"), filters.labels({}), filters.flag("a")


@FEW
@given(st.floats(1, 4e9))
def test_a_timestamp_round_trips(timestamp: float) -> None:
    assert parse_timestamp(rfc3339(timestamp), what="since") == pytest.approx(timestamp, abs=2e-6)


@pytest.mark.parametrize("text", ["nan", "1e9", "yesterday", "9" * 30, "0000-01-01"])
def test_an_invalid_timestamp_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid value for since"):
        parse_timestamp(text, what="since")


LOG = pb.LogRecord(
    details="a=b c",
    pieces=[
        LogLines(timestamp=1.5, stream="stdout", data=b"one\r\n\ntwo"),
        LogLines(timestamp=2, stream="stderr", data=b"hi", unfinished=True),
    ],
)


def test_each_line_of_a_log_has_a_frame() -> None:
    frames = [frame(1, b"one\r\n"), frame(1, b"\n"), frame(1, b"two\n"), b"\2\0\0\0\0\0\0\2hi"]
    assert log_parts(LOG, (1, 2), framed=True) == frames
    large = log_parts(LOG, (1, 2), framed=True, by_lines=False)
    assert large == [frame(1, b"one\r\n\ntwo\n"), frame(2, b"hi")]
    assert log_parts(LOG, (1, 2), framed=False) == [b"one\r\n", b"\n", b"two\n", b"hi"]


def test_timestamp_and_details_prefix_each_line() -> None:
    before = b"1970-01-01T00:00:01.500000000Z a=b+c "
    output = log_parts(LOG, (1,), framed=False, timestamps=True, details=True)
    assert output == [before + b"one\r\n", before + b"\n", before + b"two\n"]


TASK = "t" * 25
EXEC = events.event_json(
    pb.ContainerEvent(
        action="exec_start", id=TASK, at=5.25, attributes={"command": "ls -l", "image": "r:5000/a:1", "name": "web.1"}
    )
)


def test_an_event_has_the_shown_id_and_the_command_in_its_action() -> None:
    assert (EXEC["id"], EXEC["status"], EXEC["timeNano"]) == (shown_id(TASK), "exec_start: ls -l", 5_250_000_000)
    assert EXEC["Actor"] == {"ID": shown_id(TASK), "Attributes": {"image": "r:5000/a:1", "name": "web.1"}}


@pytest.mark.parametrize(
    ("key", "passing", "failing"),
    [
        ("event", "exec_start", "start"),
        ("container", "web", "db"),
        ("container", shown_id(TASK)[:12], "0"),
        ("image", "r:5000/a", "r"),
        ("type", "container", "volume"),
        ("scope", "local", "swarm"),
        ("label", "name=web.1", "x"),
    ],
)
def test_filters_choose_events(key: str, passing: str, failing: str) -> None:
    assert [events.matches_filters(EXEC, Filters({key: (value,)})) for value in (passing, failing)] == [True, False]


PROCESSES = pb.TopContainerResponse(
    machine_memory_bytes=1 << 20,
    processes=[
        pb.ProcessRow(
            pid=7,
            parent_pid=1,
            user="web",
            started_at=3600,
            cpu_seconds=65,
            terminal="?",
            command="sh -c x",
            name="sh",
            state="Ss",
            virtual_bytes=4096,
            resident_bytes=1 << 19,
        )
    ],
)


@pytest.mark.parametrize(
    ("ps_args", "titles", "row"),
    [
        ("", "UID PID PPID C STIME TTY TIME CMD", "web 7 1 50 01:00 ? 00:01:05 sh -c x"),
        (
            "aux",
            "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND",
            "web 7 50.0 50.0 4 512 ? Ss 01:00 1:05 sh -c x",
        ),
        ("-eo pid,comm=NAME -oetime", "PID NAME ELAPSED", "7 sh 02:10"),
    ],
)
def test_top_has_the_columns_of_ps(ps_args: str, titles: str, row: str) -> None:
    output = top_json(PROCESSES, ps_args, now=3730)
    assert (" ".join(output["Titles"]), " ".join(output["Processes"][0])) == (titles, row)


@FEW
@given(st.lists(st.sampled_from(["-", "o", "e", "f", "u", " ", ",", "=", "pid", ";", "--sort"])).map("".join))
def test_any_arguments_of_ps_are_understood_or_refused(ps_args: str) -> None:
    with suppress(InvalidArgument):
        output = top_json(PROCESSES, ps_args, now=3600)
        assert len(output["Titles"]) == len(output["Processes"][0]) > 0


def test_memory_usage_minus_cache_is_the_used_memory() -> None:
    sample = pb.ContainerStats(read_at=1, memory_bytes=10, details=pb.StatsDetails(memory={"inactive_file": 5}))
    memory = stats_json(sample, pb.ContainerStats(), shown_id="a", name="b")["memory_stats"]
    assert memory["usage"] - memory["stats"]["inactive_file"] == 10


def test_a_file_has_the_mode_that_go_gives_it() -> None:
    output = stat_json("/tmp/.", pb.FileStat(mode=stat.S_IFDIR | 0o1777, modified_ns=1))
    assert (output["name"], output["mode"], output["mtime"]) == (".", 0x801001FF, "1970-01-01T00:00:00.000000001Z")
