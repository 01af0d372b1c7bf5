"""A test run that is interrupted or crashes leaves nothing on the machine."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import run_with_cleanup
from lib.harness import leaks, ownership
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.cgroups import cgroup_paths, hierarchies

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_kills_a_daemon_and_its_child_when_the_run_ends(number: signal.Signals) -> None:
    script = "setsid sh -c 'sleep 600 & echo $!; wait' & wait"
    command = ["env", "--default-signal", sys.executable, run_with_cleanup.__file__, "sh", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE, process_group=0) as run:
        assert run.stdout is not None
        grandchild = Path("/proc", str(int(run.stdout.readline())))
        os.killpg(run.pid, number)
        assert run.wait(TIMEOUT_SECONDS) == 128 + number
    assert not grandchild.exists()


def test_removes_its_own_mounts_cgroups_and_loop_devices_and_no_others(tmp_path: Path) -> None:
    other = f"pyswarm-cleanup-{os.getpid()}"
    (tmp_path / "disk").write_bytes(bytes(4096))
    script = f"""
        mount -t tmpfs none {tmp_path}/mount --mkdir
        mkdir -p {_hierarchy()}/pyswarm-cleanup-$$/container {_hierarchy()}/{other}
        losetup --find {tmp_path}/disk
        echo $$; read claimed
    """
    command = [sys.executable, run_with_cleanup.__file__, "sh", "-ec", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdout is not None
        pid = int(run.stdout.readline())
        ownership.claim(ownership.run_id_of(pid), tmp_path)
        run.communicate(b"\n", TIMEOUT_SECONDS)
    (_hierarchy() / other).rmdir()
    assert (run.returncode, cgroup_paths(f"pyswarm-cleanup-{pid}")) == (0, [])
    assert [each for each in leaks.mounts() | leaks.loop_devices() if str(tmp_path) in each] == []


def test_removes_what_a_nested_run_has_claimed_when_it_kills_that_run() -> None:
    """run_suites.py wraps a suite, which wraps its pytest."""
    nested = (
        "import os, time; from lib.harness import ownership; ownership.start_run(); ownership.claim_this_process();"
        f"os.mkdir(f'{_hierarchy()}/pyswarm-cleanup-{{os.getpid()}}'); print(os.getpid(), flush=True); time.sleep(600)"
    )
    wrapper = [sys.executable, run_with_cleanup.__file__]
    command = [*wrapper, "sh", "-c", '"$@" & read end', "sh", *wrapper, sys.executable, "-c", nested]
    tests = Path(run_with_cleanup.__file__).parent
    with subprocess.Popen(command, cwd=tests, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert run.stdout is not None
        pid = int(run.stdout.readline())
        run.communicate(b"\n", TIMEOUT_SECONDS)
    assert cgroup_paths(f"pyswarm-cleanup-{pid}") == []


def test_keeps_a_cgroup_that_has_a_process() -> None:
    name = f"pyswarm-cleanup-{os.getpid()}"
    top, nothing = _hierarchy() / name, ownership.Claims(frozenset(), frozenset())
    (top / "container").mkdir(parents=True)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as member:
        (top / "container/cgroup.procs").write_text(str(member.pid))
        run_with_cleanup.remove(nothing, {name})
        assert cgroup_paths(name) == [top]
    run_with_cleanup.remove(nothing, {name})
    assert cgroup_paths(name) == []


def test_the_temporary_folders_of_a_killed_run_are_removed(tmp_path: Path) -> None:
    killed = (
        "import os, tempfile; from lib.harness import ownership; ownership.start_run(); ownership.claim_this_process();"
        f"open(tempfile.mkdtemp(prefix='pyswarm-vm-', dir='{tmp_path}') + '/disk', 'w'); os.kill(os.getpid(), 9)"
    )
    command = [sys.executable, run_with_cleanup.__file__, sys.executable, "-c", killed]
    run = subprocess.run(command, cwd=Path(run_with_cleanup.__file__).parent, timeout=TIMEOUT_SECONDS, check=False)
    assert (run.returncode, list(tmp_path.iterdir())) == (128 + signal.SIGKILL, [])


def _hierarchy() -> Path:
    """Return any but the cpuset hierarchy of cgroup v1, whose new cgroups accept no process."""
    return next(each for each in hierarchies() if not (each / "cpuset.effective_mems").exists())
