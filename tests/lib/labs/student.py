"""An ordinary user whose machine is prepared for a lab without root, and has a network without any link.

    python tests/lib/labs/student.py 'SCRIPT'

runs a shell script as such a user, and removes the user's labs afterwards.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])

import pytest
from lib.harness.ownership import user_id_of
from lib.util.ordinary_user import OrdinaryUser, ordinary_user

from pyswarm.agent_runtime.kernel.cgroups.view import inherit_cpus
from pyswarm.deploy.lab.cgroups import CGROUP_ROOT, remove_cgroup_tree

_CONTROLLERS = ("cpu", "cpuacct", "cpuset", "memory", "pids", "freezer", "blkio")
_START_MACHINE = """set -e
ip link set lo up
mount -t tmpfs -o mode=755 net /dev/net
mknod -m 666 /dev/net/tun c 10 200
echo ready
read -r || true
"""


@dataclass(frozen=True)
class Student:
    user: OrdinaryUser
    machine_pid: int

    @property
    def home(self) -> Path:
        return self.user.folder

    def command(self, script: str) -> list[str]:
        """Return the command line that runs a script in the user's shell and home folder, until a command fails."""
        machine = ["nsenter", f"--target={self.machine_pid}", "--net", "--mount"]
        variables = [f"HOME={self.home}", f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", "LANG=C.UTF-8"]
        return [*machine, *self.user.prefix(), "env", "-i", *variables, "bash", "-ec", f"cd; {script}"]

    def type(self, script: str, *, fails: bool = False) -> str:
        """Run a script, and return all that it prints."""
        done = subprocess.run(
            self.command(script),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(f"$ {script}\n{done.stdout}", flush=True)
        assert (done.returncode != 0) == fails, f"`{script}` exited with {done.returncode}:\n{done.stdout}"
        assert "Traceback" not in done.stdout
        return done.stdout

    def wait_until(self, script: str) -> None:
        """Repeat a script until it succeeds, for up to a minute."""
        self.type(f"until {script}; do test $SECONDS -lt 60; sleep 0.2; done")

    def processes(self) -> list[str]:
        """Return the command lines of the user's processes, once those that are exiting have gone."""
        pgrep = f"pgrep --list-full --runstates DRST --uid {self.user.uid}"
        script = f"while {pgrep} > /dev/null && test $SECONDS -lt 5; do sleep 0.1; done; {pgrep}"
        return subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False).stdout.splitlines()


@contextmanager
def new_student() -> Iterator[Student]:
    if (CGROUP_ROOT / "cgroup.controllers").exists():
        pytest.skip("on cgroup v2 a lab without root needs a real login, which the tests in tests/vm have")

    with ExitStack() as stack:
        user = stack.enter_context(ordinary_user(user_id_of(os.getpid())))
        stack.callback(remove_cgroup_tree, f"pyswarm-lab-{user.uid}")
        _delegate_cgroups(user)

        namespaces = ["unshare", "--net", "--mount", "bash", "-c", _START_MACHINE]
        machine = stack.enter_context(subprocess.Popen(namespaces, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert machine.stdout.readline() == b"ready\n"

        student = Student(user, machine.pid)
        stack.callback(
            student.type, "for lab in $(pyswarm lab ls -aq); do pyswarm lab down --if-exists --name $lab; done"
        )
        yield student


def _delegate_cgroups(user: OrdinaryUser) -> None:
    for controller in _CONTROLLERS:
        folder = CGROUP_ROOT / controller / f"pyswarm-lab-{user.uid}"
        folder.mkdir(exist_ok=True)
        user.own(folder)
    inherit_cpus(CGROUP_ROOT / "cpuset" / f"pyswarm-lab-{user.uid}")


if __name__ == "__main__":
    with new_student() as someone:
        status = subprocess.run(someone.command(sys.argv[1]), check=False).returncode
    sys.exit(status)
