"""The tables of Swarm's mistakes and network faults are complete, and the tests that they name exist."""

import ast
import re

import pytest
from lib.source_checks.source import ROOT, tree_of

COUNTS = {"Invariants": 59, "Networking bugs": 42}
ROWS = {
    (section.partition("\n")[0], int(number)): tests
    for section in (ROOT / "tests/swarm-pitfalls.md").read_text().split("\n## ")
    for number, tests in re.findall(r"^\| (\d+) \| .* \| (.*) \|$", section, re.M)
}


def test_every_mistake_has_a_row() -> None:
    assert list(ROWS) == [(section, number) for section, count in COUNTS.items() for number in range(1, count + 1)]


@pytest.mark.long
@pytest.mark.parametrize("row", ROWS, ids=str)
def test_the_tests_of_a_row_exist(row: tuple[str, int]) -> None:
    named = re.findall(r"`([^`:]+)::(test_\w+)`", ROWS[row])
    assert named or re.fullmatch(r"no [a-z ]+ yet", ROWS[row]), "a row names tests, or what there is not yet"
    for file, name in named:
        found = tree_of((ROOT / "tests" / file).relative_to(ROOT)).body
        assert name in {node.name for node in found if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
