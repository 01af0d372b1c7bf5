"""Formatting of times, sizes and tables, and redrawing in place."""

import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.view.cluster.membership import restored
from pyswarm.cli.view.images.local_images import split_reference
from pyswarm.cli.view.table import column, render_list, render_table
from pyswarm.common.rules.convergence.model import ServiceProgress, Slot
from pyswarm.common.values.human import ago, human_duration, natural_key, size
from pyswarm.proto.model.states import TaskState

MINUTE, HOUR, DAY = 60, 3600, 86400


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.5, "Less than a second"),
        (1, "1 second"),
        (59, "59 seconds"),
        (61, "About a minute"),
        (5 * MINUTE, "5 minutes"),
        (HOUR, "About an hour"),
        (47 * HOUR, "47 hours"),
        (47.6 * HOUR, "2 days"),
        (3 * DAY, "3 days"),
        (13.99 * DAY, "2 weeks"),
        (15 * DAY, "2 weeks"),
        (90 * DAY, "3 months"),
        (800 * DAY, "2 years"),
    ],
)
def test_durations_are_formatted_as_in_docker(seconds: float, text: str) -> None:
    assert human_duration(seconds) == text


def test_a_clock_that_runs_ahead_counts_as_now() -> None:
    assert ago(20.0, 10.0) == "Less than a second ago"


def test_sizes_have_three_digits() -> None:
    assert [size(n) for n in (0, 999, 999_600, 4_270_000, 1_234_567_890)] == ["0B", "999B", "1MB", "4.27MB", "1.23GB"]


def test_a_custom_table_template_has_dockers_headers() -> None:
    columns = (column("CONTAINER ID", "ID"), column("CREATED", "RunningFor"))
    row = {"ID": "abc", "RunningFor": "now", "TLSStatus": "ok", "Name": "n"}
    text = render_list(
        [row], columns, format_="table {{.ID}}: {{.RunningFor}}\\t{{upper .TLSStatus}}{{if .Name}}!{{end}}"
    )
    assert text == "CONTAINER ID: CREATED   TLS STATUS!\nabc: now                OK!"
    assert render_list([row], columns, format_="table{{.ID}}") == "CONTAINER ID\nabc"
    assert render_list([row], columns, format_="table", quiet=True) == "abc"


def test_a_table_row_is_always_one_line() -> None:
    assert render_table(["ERROR", "B"], [["no such\nfile\x1b[2J", "b"]]).splitlines()[1:] == [
        r"no such file\u001b[2J   b"
    ]


@pytest.mark.long
@given(st.lists(st.text(max_size=10)))
def test_any_two_names_are_comparable(names: list[str]) -> None:
    assert len(sorted(names, key=natural_key)) == len(names)


def test_a_table_is_as_wide_as_its_widest_cells() -> None:
    assert render_table(["A", "B"], [["long enough cell", "b"]]) == "A                  B\nlong enough cell   b"


@pytest.mark.parametrize(
    ("reference", "parts"),
    [("r:5/web", ("r:5/web", "")), ("r:5/web:1@sha256:x", ("r:5/web", "1")), ("", ("", ""))],
)
def test_a_reference_is_split_at_its_tag(reference: str, parts: tuple[str, str]) -> None:
    assert split_reference(reference) == parts


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_a_terminal_is_redrawn_in_place_and_only_when_something_changed() -> None:
    screen = Terminal()
    reporter = Reporter(screen)
    start = ServiceProgress("web", 0, 1, (Slot("1", TaskState.PENDING, False),))
    reporter.show([start])
    reporter.show([start])
    first = screen.getvalue()
    assert first.count("overall progress: 0 out of 1 tasks\n") == 1
    reporter.show([ServiceProgress("web", 1, 1, (Slot("1", TaskState.RUNNING, True),))])
    assert screen.getvalue()[len(first) :].startswith("\x1b[2A\x1b[Joverall progress: 1 out of 1 tasks\n")


def test_a_count_of_one_is_followed_by_the_singular():
    assert "It has 3 services and 1 node.\n" in restored("n1", 3, 1, (), is_autolocked=False)
