"""`pyswarm lab up` names a missing privilege before it creates anything."""

import os
import subprocess

import pytest

from pyswarm.deploy.lab.lab import LABS
from pyswarm.deploy.lab.preflight import check_machine
from pyswarm.proto.errors import FailedPrecondition

pytestmark = [pytest.mark.kernel, pytest.mark.long]

READ_ONLY_CGROUPS = 'findmnt -nro TARGET -t cgroup,cgroup2 | xargs -n1 mount -o remount,bind,ro; exec "$@"'


@pytest.mark.parametrize(
    ("restriction", "cause"),
    [
        (("setpriv", "--bounding-set=-sys_admin", "--inh-caps=-all"), "root lacks CAP_SYS_ADMIN\n"),
        (("setpriv", "--bounding-set=-net_admin", "--inh-caps=-all"), "root lacks CAP_NET_ADMIN\n"),
        (("unshare", "--mount", "sh", "-ec", READ_ONLY_CGROUPS, "sh"), "the cgroups are read-only\n"),
    ],
    ids=["namespaces", "network", "cgroups"],
)
def test_a_missing_privilege_is_named_and_nothing_stays(restriction, cause):
    name = f"pre{os.getpid():x}"
    command = [*restriction, "pyswarm", "lab", "up", "--name", name]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith(f"Error: this machine cannot run a lab: {cause}")
    assert not (LABS / name).exists()


def test_a_folder_whose_sockets_would_not_fit_is_refused(tmp_path):
    with pytest.raises(FailedPrecondition, match="too long for the lab's sockets"):
        check_machine(tmp_path / ("x" * 63))
