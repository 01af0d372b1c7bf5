"""A pytest plugin that puts each test in exactly one tier, so that `-m TIER` selects it.

The closest marker counts: a parameter's, then the test's, then its file's. A test without one is `quick`. A file that
can have no selected test is not imported, because it may need packages that only its own tier installs.
See docs/contributing/testing.md.
"""

import ast
import itertools
import re
from pathlib import Path

import pytest

TIERS = ("quick", "long", "thorough", "exhaustive", "platform", "vm", "cloud")

_TIER_BY_MARKER = {tier: tier for tier in TIERS} | {"journey": "long"}
_TIER_MARKER = re.compile(rf"\bpytest\.mark\.({'|'.join(_TIER_BY_MARKER)})\b")
_OPERATORS = frozenset({"and", "or", "not"})
_SELECTED = pytest.StashKey[frozenset[str]]()


def pytest_configure(config: pytest.Config) -> None:
    config.stash[_SELECTED] = selected_tiers(config.option.markexpr)


def selected_tiers(expression: str) -> frozenset[str]:
    """Return the tiers in which a test can match this value of `-m`. All, unless it is only names and operators."""
    if not re.fullmatch(r"[\w ()]+", expression):
        return frozenset(TIERS)
    others = sorted(set(re.findall(r"\w+", expression)) - _OPERATORS - set(TIERS))

    def can_match(tier: str) -> bool:
        tiers = {each: each == tier for each in TIERS}
        choices = itertools.product((True, False), repeat=len(others))
        return any(eval(expression, tiers | dict(zip(others, choice, strict=True))) for choice in choices)

    try:
        return frozenset(filter(can_match, TIERS))
    except SyntaxError as error:
        raise pytest.UsageError(f"-m {expression!r}: {error.msg}") from None


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.match("test_*.py") and not tiers_in(collection_path.read_text()) & config.stash[_SELECTED]:
        return True
    return None


def tiers_in(source: str) -> set[str]:
    """Return the tiers that the tests of a file can be in."""
    return {tier_of_file(source), *(_TIER_BY_MARKER[name] for name in _TIER_MARKER.findall(source))}


def tier_of_file(source: str) -> str:
    """Return the tier in the file's own `pytestmark`. One in a comment, a string or a parameter does not count."""
    has_both = "pytestmark" in source and _TIER_MARKER.search(source)  # parsing every file would take seconds
    for statement in ast.parse(source).body if has_both else ():
        match statement:
            case ast.Assign(targets=[ast.Name(id="pytestmark")], value=value):
                for marker in value.elts if isinstance(value, ast.List | ast.Tuple) else [value]:
                    if name := _TIER_MARKER.match(ast.unparse(marker)):
                        return _TIER_BY_MARKER[name[1]]
    return "quick"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Replace the markers of files and classes by one on each test, before pytest applies `-m`."""
    tiers = [tier_of(item) for item in items]
    written = {path: tiers_in(path.read_text()) for path in {item.path for item in items}}
    for node in {node for item in items for node in item.listchain()}:
        node.own_markers[:] = [marker for marker in node.own_markers if marker.name not in TIERS]
    for item, tier in zip(items, tiers, strict=True):
        if tier not in written[item.path]:
            raise pytest.UsageError(f"{item.nodeid} would never run: write its marker as pytest.mark.{tier}")
        item.add_marker(tier)


def tier_of(item: pytest.Item) -> str:
    """Return the tier of the closest marker. pytest adds a parameter's markers to those of its test."""
    of_parameter = item.callspec.marks if hasattr(item, "callspec") else []
    of_nodes = ([each for each in node.own_markers if each not in of_parameter] for node in reversed(item.listchain()))
    for markers in (of_parameter, *of_nodes):
        tiers = sorted({_TIER_BY_MARKER[marker.name] for marker in markers if marker.name in _TIER_BY_MARKER})
        if len(tiers) > 1:
            raise pytest.UsageError(f"{item.nodeid} has the markers of {' and '.join(tiers)}; keep one")
        if tiers:
            return tiers[0]
    return "quick"


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int, config: pytest.Config) -> None:
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and config.option.markexpr:
        terminalreporter.write_line(
            f"No test there matches -m '{config.option.markexpr}'. Tests are below tests/, and `.venv/bin/pytest PATH` "
            "runs those of all tiers: docs/contributing/testing.md#tiers."
        )
