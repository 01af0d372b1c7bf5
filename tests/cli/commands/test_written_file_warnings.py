"""When `up` and `down` ask about written files, and when they only warn."""

import pytest

from pyswarm.cli.client.tasks.written_files import TaskWrites
from pyswarm.cli.library.up.written_files import classify_writes


@pytest.mark.parametrize(
    ("task", "asks", "text"),
    [
        (TaskWrites("web.1", ("/db",), 1, is_kept=True), False, "keeps them for 30 days"),
        (TaskWrites("web.1", error="timeout", is_kept=True), False, "may have written files: timeout"),
        (TaskWrites("web.1", error="its node w1 is down", is_down=True), False, "unless it is upgraded first"),
        (TaskWrites("web.1", ("/d\nb",), 1), True, "web.1 wrote /d\\nb"),
        (TaskWrites("web.1", error="timeout"), True, "may have written files: timeout"),
    ],
)
def test_only_a_reachable_node_that_would_lose_files_is_a_question(task: TaskWrites, asks: bool, text: str) -> None:
    losses, warnings = classify_writes([task])
    (line,) = (*losses, *warnings)
    assert (bool(losses), text in line) == (asks, True)
