"""Shared pytest setup: root checks for kernel tests, xdist grouping, and the leak check after the run."""

import fcntl
import gc
import os
import tempfile
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings
from lib.harness import (
    examples,
    ownership,
    prerequisites_plugin,
    progress_plugin,
    sampling_plugin,
    sharding_plugin,
    skip_summary_plugin,
    tier_plugin,
)
from lib.harness.declared_programs import declare_quick_tier
from lib.harness.leaks import census, leaks

import pyswarm.manager  # noqa: F401 - configures gRPC as in a daemon, before any test imports it
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.deploy.lab.preflight import missing_requirement

if TYPE_CHECKING:
    from lib.runtime.own_node import StandaloneNode

repair_timeouts()
pytest.register_assert_rewrite("lib.drbd_contract", "lib.runtime.port_suite")

# No test may reach the cluster that the developer's shell or current context selects.
for _name in ("PYSWARM_HOST", "PYSWARM_CONTEXT", "PYSWARM_CREDENTIALS"):
    os.environ.pop(_name, None)
os.environ["PYSWARM_CONFIG"] = f"{os.devnull}/pyswarm"
# Nor may it ask a public service for this machine's address.
os.environ["PYSWARM_ADDRESS_URL"] = ""
# Nor may it find the developer's cloud accounts: `deploy down` searches them for a name that has no local record.
for _name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_"))]:
    del os.environ[_name]
for _name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
    os.environ[_name] = os.devnull
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AZURE_CONFIG_DIR="/nonexistent/azure")

# An example's duration measures the machine's load, not the code's correctness.
settings.register_profile("any machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("any machine")
settings.register_profile("quick", settings.get_profile("any machine"), max_examples=examples.QUICK)

SETTLE_SECONDS = 10.0
"""The kernel tears namespaces down in the background, so only what remains after this time is a leak."""

MISSING_REQUIREMENT = pytest.StashKey[str | None]()
"""What this machine lacks for a lab. Only the quick tier asks: long tests run pytest on kernels that can run no lab."""


@pytest.fixture(scope="session", autouse=True)
def _claim_tmp_path(tmp_path_factory: pytest.TempPathFactory) -> None:
    if os.geteuid() == 0:
        ownership.claim(ownership.current_run(), tmp_path_factory.getbasetemp())


@pytest.fixture(scope="session")
def own_node(tmp_path_factory: pytest.TempPathFactory) -> "Iterator[StandaloneNode]":
    """A real node without a cluster, for tests marked `kernel`. Each test removes what it creates there."""
    from lib.runtime.own_node import own_node

    with own_node(tmp_path_factory.mktemp("o")) as node:
        yield node


@pytest.fixture
def disk_path() -> Iterator[Path]:
    """Like `tmp_path`, on a disk. Under Debian 13's systemd, /tmp is in memory and allows no devices."""
    with tempfile.TemporaryDirectory(prefix="pyswarm-", dir="/var/tmp") as folder:
        yield Path(folder)


def _is_worker(config: pytest.Config) -> bool:
    """Whether this process is an xdist worker, as with `-n 4`."""
    return hasattr(config, "workerinput")


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(sampling_plugin)


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Give each xdist worker its own top-level temporary directory: nested ones make socket paths too long."""
    if _is_worker(config):
        config.option.basetemp = None
    if os.geteuid() == 0:
        if not _is_worker(config):
            ownership.start_run()
        ownership.claim_this_process()
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS and not config.option.markexpr:
        config.option.markexpr = "quick"  # all tiers together take a day
    tiers = tier_plugin.selected_tiers(config.option.markexpr)
    config.pluginmanager.register(tier_plugin)
    config.pluginmanager.register(progress_plugin)
    config.pluginmanager.register(sharding_plugin)
    if tiers == {"quick"}:
        config.pluginmanager.register(skip_summary_plugin)
        settings.load_profile("quick")
        config.stash[MISSING_REQUIREMENT] = missing_requirement()
        declare_quick_tier()
    # Schedule in the order of `_priority`, not by the number of tests.
    config.option.loadscopereorder = False
    if not (tiers <= _UNRESTRICTED_TIERS or _named_tiers(config) & _UNRESTRICTED_TIERS):
        config.pluginmanager.register(prerequisites_plugin)
        prerequisites_plugin.restrict_programs(config)


def _named_tiers(config: pytest.Config) -> set[str]:
    """Return the tiers of the files that the command line names, and of those directly in the folders that it names."""
    paths = [Path(config.invocation_params.dir, word.partition("::")[0]) for word in config.args]
    files = [file for path in paths for file in ([path] if path.is_file() else path.glob("test_*.py"))]
    return {tier_plugin.tier_of_file(file.read_text()) for file in files}


_UNRESTRICTED_TIERS = {"platform", "vm", "cloud"}
"""Their targets install what they need, and their tests see all of this machine's programs."""

_TIMEOUT_SECONDS = {
    "e2e": 240,
    "vm": 3600,  # emulation is slow, and the first test also builds a disk image
    "package": 1800,  # the first test builds the packages and a Debian system
    "platforms": 3600,  # a test may install a system and run `make test` on it
}
"""The time limits of the folders whose tests need more than the default. A test's own marker takes precedence."""


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Set time limits and xdist groups. Skip the tests that need privileges which this process lacks."""
    for item in items:
        seconds = _TIMEOUT_SECONDS.get(item.nodeid.removeprefix("tests/").partition("/")[0])
        if seconds and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(seconds))
    privileged = [item for item in items if item.get_closest_marker("kernel") or item.get_closest_marker("e2e")]
    if privileged and (reason := _reason_to_skip_privileged_tests(config)):
        for item in privileged:
            item.add_marker(pytest.mark.skipif(True, reason=reason), append=False)  # before the test's own conditions
    if _is_worker(config):
        items.sort(key=_priority)
        for item in items:
            item.add_marker(pytest.mark.xdist_group(_group(item)))


def _reason_to_skip_privileged_tests(config: pytest.Config) -> str | None:
    if prerequisites_plugin.IS_CI and not config.pluginmanager.is_registered(prerequisites_plugin):
        return None  # nothing would turn the skip into a failure
    if os.geteuid() != 0:
        return prerequisites_plugin.NEEDS_ROOT
    if requirement := config.stash.get(MISSING_REQUIREMENT, None):
        return prerequisites_plugin.NO_CONTAINERS + requirement
    return None


def _priority(item: pytest.Item) -> int:
    """Rank the kinds of tests by how long they take, so that no slow one starts last.

    The shared lab comes first, so that it is down before its worker starts other labs.
    """
    markers = (item.get_closest_marker(name) is not None for name in ("e2e", "kernel"))
    return [_uses_shared_lab(item), *markers, "/sim/" in str(item.path), True].index(True)


def _group(item: pytest.Item) -> str:
    """Return the xdist group of a test: by default its file, but tests that share something costly stay together.

    Labs form two groups, so that at most two run at once: starved of CPU, managers declare healthy nodes down.
    """
    if not item.get_closest_marker("e2e"):
        return "parsed sources" if item.path.parent.name == "architecture" else str(item.path)
    follows_shared_lab = item.path.parent.name in _FOLDERS_AFTER_SHARED_LAB
    return "shared lab" if _uses_shared_lab(item) or follows_shared_lab else "own labs"


_FOLDERS_AFTER_SHARED_LAB = {"kubernetes", "migration", "operations", "projects", "unattended"}
"""The folders of tests/e2e that make both groups take about as long.

The other labs must not overlap: they forward this machine's ports, or suspend a btrfs, which blocks its other mounts.
"""


def _uses_shared_lab(item: pytest.Item) -> bool:
    return "lab_cluster" in getattr(item, "fixturenames", ())


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from modules and collected tests: they live for the whole run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Let xdist workers import a test file in turn: one rewrites its assertions, and the others read the cache."""
    if not (_is_worker(collector.config) and isinstance(collector, pytest.Module)):
        return (yield)
    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


BEFORE = pytest.StashKey[dict[str, frozenset[str]]]()


def pytest_sessionstart(session: pytest.Session) -> None:
    """Record the machine's state before the run. No single xdist worker could do this for the whole run."""
    if os.geteuid() == 0 and not _is_worker(session.config) and not session.config.option.collectonly:
        session.config.stash[BEFORE] = census()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    """Compare the machine before and after the whole run."""
    before = session.config.stash.get(BEFORE, None)
    if before is None:
        return
    deadline = time.monotonic() + SETTLE_SECONDS
    left = leaks(before, census())
    while left and time.monotonic() < deadline:
        time.sleep(0.2)
        # Only what stays counts: another run's resource has no visible owner while it is being created or removed.
        left = [leak for leak in leaks(before, census()) if leak in left]
    if left:
        message = "the test run left behind:\n  " + "\n  ".join(left)
        location = ("tests/conftest.py", None, "the machine")
        report = pytest.TestReport(progress_plugin.LEAK_CHECK, location, {}, "failed", message, "teardown")
        session.config.hook.pytest_runtest_logreport(report=report)
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
