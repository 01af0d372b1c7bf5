"""The leak check reports each kind of resource that its own run leaves, and none that a run beside it holds."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import run_with_cleanup
from lib.harness import leaks
from lib.harness.ownership import Claims
from lib.util.private_mounts import private_mounts

TESTS = Path(__file__).parents[1]

# Links and nft tables are created in a network namespace that the two runs share, and not in the machine's.
SIDE_BY_SIDE = """
mkfifo started leaked
run() { "$0" "$1" "$0" -m pytest -q -p no:cacheprovider -p conftest --rootdir . "$2.py" > "$2.log"; }
run "$1" tidy & run "$1" leaky; wait
"""

TIDY = """
def test_tidy():
    open("started", "w").close()
    open("leaked").read()
    global finished
    finished = open("finished", "w")  # closed when this process exits, after its leak check
"""

LEAKY = """
import os, socket, subprocess, sys, tempfile
from pyswarm.deploy.lab.cgroups import hierarchies

def test_leaky():
    global listener
    sys.modules["conftest"].SETTLE_SECONDS = 0
    open("started").read()
    pid, folder = os.getpid(), tempfile.mkdtemp(dir=os.getcwd())
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(f"\\0pyswarm-{pid}")
    script = f'''
        truncate -s 4096 {folder}/disk; losetup --find {folder}/disk
        mount -t tmpfs none {folder}/mount --mkdir
        mkdir {hierarchies()[0]}/pyswarm-leak-{pid}
        ip link add leak-{pid} type bridge
        nft add table inet leak-{pid}
        unshare --net setsid --fork env -i sh -c 'sleep 600; :' pyswarm-leak
    '''
    subprocess.run(["sh", "-ec", script], check=True)
    os.mkfifo("finished")
    open("leaked", "w").close()
    open("finished").read()
"""


@pytest.mark.kernel
@pytest.mark.long
def test_of_two_runs_side_by_side_only_the_one_that_leaks_fails(tmp_path: Path) -> None:
    (tmp_path / "tidy.py").write_text(TIDY)
    (tmp_path / "leaky.py").write_text(LEAKY)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = quick")
    command = ["unshare", "--net", "sh", "-c", SIDE_BY_SIDE, sys.executable, run_with_cleanup.__file__]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(TESTS)}, check=True)
    tidy, leaky = ((tmp_path / f"{name}.log").read_text() for name in ("tidy", "leaky"))
    assert tidy.splitlines()[-1].startswith("1 passed in"), tidy
    assert [kind for kind in leaks.census() if f"\n  {kind}: " not in leaky] == [], leaky


@pytest.mark.kernel
def test_reports_what_no_run_has_claimed() -> None:
    before = leaks.census()
    assert leaks.leaks(before, {**before, "link": frozenset({"unclaimed0"})}) == ["link: unclaimed0"]


@pytest.mark.kernel
@pytest.mark.parametrize(("harm", "kind"), [("umount", "lost mount"), ("mount -t tmpfs cover", "mount")])
def test_reports_a_careless_sandbox_that_would_change_the_mounts_of_a_booted_machine(tmp_path, harm, kind):
    with private_mounts():
        subprocess.run(["mount", "-t", "tmpfs", "disk", tmp_path], check=True)
        before = leaks.census()
        subprocess.run(["unshare", "--mount", "--propagation=unchanged", *harm.split(), tmp_path], check=True)
        [report] = leaks.leaks(before, {**before, "mount": leaks.mounts()})
    assert report.startswith(f"{kind}: {tmp_path} ")


@pytest.mark.kernel
def test_a_run_in_a_container_reports_only_the_loop_devices_that_it_claimed(tmp_path: Path) -> None:
    own, hosts = f"/dev/loop900 {tmp_path}/pool.img", "/dev/loop901 /tmp/of-the-host/pool.img"
    before, after = {"loop device": set()}, {"loop device": {own, hosts}}
    script = f"from lib.harness.leaks import *; print(*leaks(census() | {before}, census() | {after}), sep='\\n')"
    command = ["unshare", "--pid", "--fork", "--mount-proc", sys.executable, "-c", script]
    reported = subprocess.check_output(command, cwd=TESTS, text=True).splitlines()
    assert [line for line in reported if line.startswith("loop device")] == [f"loop device: {own}"]


@pytest.mark.parametrize(
    ("name", "is_covered"),
    [
        ("pyswarm-test-4660", True),
        ("pyswarm-fresh-4660-trixie", True),
        ("pyswarm-test-46601", False),
        ("pyswarm-lab/ca1234n2", True),
        ("pyswarm-lab/c51234", False),
        ("pyswarm-test-rt-x1.daemons", True),
        ("/dev/loop0 /tmp/rt-x1/pool.img", True),
        ("/dev/loop0 /rt-x1/pool.img", True),
        ("/dev/loop0 /tmp/rt-x12/pool.img", False),
    ],
)
def test_a_claim_covers_the_names_made_from_it(name: str, is_covered: bool) -> None:
    assert Claims(frozenset({0x1234}), frozenset({Path("/tmp/rt-x1")})).cover(name) == is_covered
