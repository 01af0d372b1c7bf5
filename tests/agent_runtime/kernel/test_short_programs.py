"""Helper programs get their input, and their failures are explained."""

import pytest

from pyswarm.agent_runtime.kernel.short_programs import run_program


@pytest.mark.parametrize(
    ("script", "failure"),
    [
        ('read -r line; [ "$line" = profile ]', None),
        ("echo no; echo space >&2; exit 1", "no space"),
        ("exit 3", "exit status 3"),
    ],
)
def test_a_failure_is_reported_on_one_line(script: str, failure: str | None):
    assert run_program("/bin/sh", ["-c", script], stdin=b"profile\n") == failure


def test_a_program_that_hangs_is_killed():
    assert run_program("/bin/sleep", ["1000"], timeout_seconds=0.01) == "it did not end within 0.01 s"
