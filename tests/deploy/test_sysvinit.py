"""The init script for machines without systemd: containers end with the machine, and with nothing else."""

from pathlib import Path

import pytest
from lib.installation.machine_copy import on_copy

pytestmark = pytest.mark.kernel

TREE = Path(__file__).parents[2]


def test_the_daemon_is_started_restarted_and_stopped(tmp_path: Path):
    done = on_copy(
        f"""
        printf '#!/bin/sh\\nexec sleep 1000\\n' > /usr/local/bin/pyswarmd
        printf '#!/bin/sh\\necho "containers: $*"\\n' > /usr/local/bin/pyswarm-runtime
        chmod +x /usr/local/bin/pyswarm*
        script={TREE}/deploy/sysvinit/pyswarmd
        $script start
        first=$(cat /run/pyswarmd.pid)
        $script status
        $script start # changes nothing
        test "$first" = "$(cat /run/pyswarmd.pid)"
        $script restart
        test "$first" != "$(cat /run/pyswarmd.pid)"
        echo going down
        RUNLEVEL=6 $script stop
        ! $script status
        """,
        at=tmp_path,
        shown=TREE,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.partition("going down\n")[2] == "containers: --end-containers 60\n"
    assert "containers" not in done.stdout.partition("going down\n")[0]
