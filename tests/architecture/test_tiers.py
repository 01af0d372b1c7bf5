"""Markers put each test in one tier, and a seeded sample of a tier ends on time."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from lib.harness.tier_plugin import TIERS, selected_tiers, tiers_in
from lib.source_checks.source import ROOT, files_of_tests

_TEST = re.compile(r"^(async )?def test_|^class Test.*\n(?:(?: .*)?\n)*?    (async )?def test_", re.MULTILINE)

MIXED_FILE = """
import pytest
pytestmark = pytest.mark.exhaustive
def test_of_the_file(): pass
@pytest.mark.thorough
@pytest.mark.parametrize("case", ["of_the_test", pytest.param("of_the_parameter", marks=pytest.mark.long)])
def test_case(case): pass
"""


def passed_tests(folder: Path, *options: str) -> list[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    plugins = ["-p", "lib.harness.tier_plugin", "-p", "lib.harness.sampling_plugin"]
    command = [sys.executable, "-m", "pytest", "-rp", *plugins, *options]
    run = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    return re.findall(r"^PASSED (\S+)", run.stdout, re.MULTILINE)


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "test"),
    [
        ("quick", "test_plain.py::test_it"),
        ("long", "test_mixed.py::test_case[of_the_parameter]"),
        ("thorough", "test_mixed.py::test_case[of_the_test]"),
        ("exhaustive", "test_mixed.py::test_of_the_file"),
    ],
)
def test_the_closest_marker_decides_and_other_tiers_are_not_imported(tier: str, test: str, tmp_path: Path):
    (tmp_path / "test_plain.py").write_text("def test_it(): pass")
    (tmp_path / "test_mixed.py").write_text(MIXED_FILE)
    (tmp_path / "test_cloud.py").write_text("import pytest, not_installed\npytestmark = pytest.mark.cloud")
    assert passed_tests(tmp_path, "-m", tier) == [test]


@pytest.mark.parametrize(
    ("expression", "tiers"),
    [
        ("", TIERS),
        ("kernel or long", TIERS),
        ("needs(program='git')", TIERS),
        ("quick and not kernel", ["quick"]),
        ("long or (quick and hypothesis)", ["quick", "long"]),
        ("not (quick or long or thorough or exhaustive)", ["platform", "vm", "cloud"]),
    ],
)
def test_an_expression_selects_every_tier_in_which_it_can_match(expression: str, tiers: list[str]):
    assert selected_tiers(expression) == set(tiers)


@pytest.mark.parametrize(
    ("source", "tiers"),
    [
        ("pytestmark = pytest.mark.long", {"long"}),
        ("pytestmark = [\n    pytest.mark.kernel,\n    pytest.mark.long,\n]", {"long"}),
        ("pytestmark = [pytest.mark.kernel]\n@pytest.mark.long\ndef test_it(): pass", {"quick", "long"}),
        ("pytestmark = pytest.mark.exhaustive\n@pytest.mark.journey('x')\ndef test_it(): pass", {"exhaustive", "long"}),
        ("class TestIt:\n    pytestmark = pytest.mark.long", {"quick", "long"}),
        ("pytestmark = [\n    pytest.mark.kernel,\n    # pytest.mark.long,\n]", {"quick", "long"}),
        ("pytestmark = pytest.mark.parametrize('x', [1, pytest.param(2, marks=pytest.mark.long)])", {"quick", "long"}),
        ("EXAMPLE = '''\npytestmark = pytest.mark.long\n'''", {"quick", "long"}),
    ],
)
def test_a_file_has_quick_tests_unless_all_of_it_is_marked(source: str, tiers: set[str]):
    assert tiers_in(source) == tiers


def test_pytest_finds_every_test_and_its_tier():
    sources = {file: (ROOT / file).read_text() for file in files_of_tests() if not file.match("test_*.py")}
    assert [file for file, source in sources.items() if _TEST.search(source)] == [], "name these files test_*.py"
    assert [file for file, source in sources.items() if tiers_in(source) != {"quick"}] == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("import pytest\npytestmark = [pytest.mark.vm, pytest.mark.long]", "has the markers of long and vm"),
        ("from pytest import mark\npytestmark = mark.long", "write its marker as pytest.mark.long"),
    ],
)
def test_a_test_whose_tier_is_unclear_stops_the_run(source: str, error: str, tmp_path: Path):
    (tmp_path / "test_it.py").write_text(f"{source}\ndef test_it(): pass")
    with pytest.raises(AssertionError, match=f"test_it.py::test_it.*{error}"):
        passed_tests(tmp_path)


def test_the_tiers_that_targets_select_by_folder_stay_in_those_folders():
    folders = {"platform": {"package", "platforms", "release", "windows"}, "cloud": {"cloud"}}
    for file in (file for file in files_of_tests() if file.name != Path(__file__).name):
        for tier in folders.keys() & tiers_in((ROOT / file).read_text()):
            assert file.parent.name in folders[tier], f"no target runs the {tier} tests of {file}"


def test_only_the_first_journey_of_the_slow_folders_is_quick():
    slow_folders = {"e2e", "vm", "cloud", "package", "platforms", "release"}
    files = [file for file in files_of_tests() if file.parts[1] in slow_folders and file.match("test_*.py")]
    assert [file.name for file in files if "quick" in tiers_in((ROOT / file).read_text())] == ["test_journey.py"]


@pytest.mark.long
def test_a_sample_runs_whole_files_in_the_order_of_its_seed_until_its_time_is_used_up(tmp_path: Path):
    for number in range(8):
        (tmp_path / f"test_{number}.py").write_text("def test_b(): pass\ndef test_a(): pass")
    whole = passed_tests(tmp_path, "--sample-minutes=5", "--sample-seed=1")
    assert [test.partition("::")[2] for test in whole] == ["test_b", "test_a"] * 8
    assert passed_tests(tmp_path, "--sample-minutes=0", "--sample-seed=1") == whole[:2]
    assert passed_tests(tmp_path, "--sample-minutes=5", "--sample-seed=2") != whole
