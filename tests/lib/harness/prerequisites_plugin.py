"""A pytest plugin: tests use only declared programs, and skip only for what the kernel lacks.

Outside CI, tests may also skip for a missing privilege. For an ordinary user, `make test` installs no programs and
sets PREREQUISITES=optional. Then a test is skipped if it fails after it has tried to start a missing program, or if a
program that its `needs` marker names is missing.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Generator
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from lib.harness import declared_programs
from lib.harness.declared_programs import LINKS_PARENT, LINKS_PREFIX, LINKS_VARIABLE

from pyswarm.deploy.lab import machine

KERNEL_LACKS = "the kernel lacks "
NEEDS_ROOT = "needs root"
NO_CONTAINERS = "no containers here: "
NOT_INSTALLED = "not installed: "
"""The ways in which the reason for a skip may begin."""

IS_CI = bool(os.environ.get("CI"))
ARE_PROGRAMS_OPTIONAL = os.environ.get("PREREQUISITES") == "optional"

needs_c_extensions = pytest.mark.skipif(
    ARE_PROGRAMS_OPTIONAL and not find_spec("pyswarm.manager.store._untrack"), reason=NOT_INSTALLED + "gcc, python3-dev"
)

_missing_programs: list[str] = []
"""The programs that the current test has failed to start."""
_skip_reasons: dict[BaseException, str] = {}
"""pytest raises the error of a shared fixture again for each test that uses it."""


def restrict_programs(config: pytest.Config) -> None:
    """Hide undeclared programs from this process, its children and the hosts of its labs."""
    sys.addaudithook(_record_missing_program)
    if not ARE_PROGRAMS_OPTIONAL and LINKS_VARIABLE not in os.environ:
        links = Path(tempfile.mkdtemp(prefix=LINKS_PREFIX, dir=LINKS_PARENT))
        config.add_cleanup(lambda: shutil.rmtree(links))
        links.chmod(0o755)  # some tests run commands as an ordinary user
        declared_programs.link_programs(declared_programs.declared_packages(), links)
        os.environ[LINKS_VARIABLE] = str(links)
        os.environ["PATH"] = f"{Path(sys.executable).parent}:{links}"
    if folder := os.environ.get(LINKS_VARIABLE):
        machine.SYSTEM_PATH = folder
        declared_programs.refuse_absolute_paths(Path(folder))


def _record_missing_program(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "subprocess.Popen" and not shutil.which(arguments[0]):
        _missing_programs.append(Path(os.fsdecode(arguments[0])).name)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    _missing_programs.clear()
    for marker in item.iter_markers("needs"):
        for program in marker.args:
            require_program(program)


def require_program(name: str) -> str:
    """Return the path of a program, or else skip the test. That skip is a failure unless programs are optional."""
    return shutil.which(name) or pytest.skip(NOT_INSTALLED + name)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and call.excinfo is not None:
        if _missing_programs and not ARE_PROGRAMS_OPTIONAL:
            report.sections.append(("missing program", str(declared_programs.UndeclaredProgram(_missing_programs[0]))))
        elif _missing_programs:
            _skip_reasons[call.excinfo.value] = NOT_INSTALLED + _missing_programs[0]
        if reason := _skip_reasons.get(call.excinfo.value):
            report.outcome, report.longrepr = "skipped", (str(item.path), 1, reason)
    return _fail_if_wrongly_skipped(report)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return _fail_if_wrongly_skipped((yield))


def _fail_if_wrongly_skipped(report):
    if report.skipped and isinstance(report.longrepr, tuple) and not _may_skip(reason := skip_reason(report)):
        report.outcome = "failed"
        report.longrepr = (
            f'skipped because "{reason}". A test may skip only with a reason that begins "{KERNEL_LACKS}…"; '
            "declare the programs it needs in deploy/install-prerequisites.sh, and run CI as root with all privileges."
        )
    return report


def _may_skip(reason: str) -> bool:
    allowed = {KERNEL_LACKS: True}
    if not IS_CI:
        allowed |= {NEEDS_ROOT: os.geteuid() != 0, NO_CONTAINERS: True, NOT_INSTALLED: ARE_PROGRAMS_OPTIONAL}
    return any(is_allowed and reason.startswith(start) for start, is_allowed in allowed.items())


def skip_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    return report.longrepr[2].removeprefix("Skipped: ")
