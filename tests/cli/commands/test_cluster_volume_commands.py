"""The flags for cluster volumes, and their life through a context against a real manager."""

import json
from typing import Any

import pytest
from lib.managers.user_cluster import user_cluster

pytestmark = pytest.mark.long


@pytest.mark.usefixtures("control")
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("volume create --limit-bytes 1G a", "--limit-bytes is only for cluster volumes"),
        ("volume create -d cluster", "needs a name"),
        ("volume create -d cluster --scope multi a", "--scope multi is not supported"),
        ("volume create -d cluster --sharing all a", "sharing: all is not supported"),
        ("volume create -d cluster --group g a", "--group is not supported"),
        ("volume create -d cluster -o failover=auto a", "failover: auto is not supported"),
        ("volume create -d cluster -o limit-bytes=1G --limit-bytes 2G a", "given twice"),
        ("volume update -o standby a", "has no value"),
        ("volume update -o standby=1m --backup-live a", "only for local volumes"),
        ("volume move --to= a", "--to is empty"),
        ("service create --mount type=cluster,src=group:a,dst=/a r/a", "groups are not supported"),
        ("service create --mount type=cluster,src=a,dst=/a,volume-opt=standby=1m r/a", "takes no volume driver"),
    ],
)
def test_what_cannot_work_is_refused_by_name(pyswarm: Any, words: str, error: str):
    result = pyswarm.run(*words.split())
    assert result.status != 0
    assert error in result.err


def test_a_cluster_volume_is_managed_through_a_context(pyswarm: Any):
    with user_cluster() as cluster:
        pyswarm.paths = cluster.leader.paths
        admin, viewer = (
            {"PYSWARM_CREDENTIALS": pyswarm.ok("user", "create", name, f"--role={role}", "--credentials")}
            for name, role in (("ann", "admin"), ("vic", "viewer"))
        )
        pyswarm.ok("volume", "create", "-d", "cluster", "-o", "standby=1m", "--limit-bytes=1G", "data", **admin)
        pyswarm.ok("volume", "update", "-o", "standby=", "--availability=pause", "data", **admin)
        (volume,) = json.loads(pyswarm.ok("inspect", "data", **admin))
        assert volume["Options"] == {"limit-bytes": "1G", "availability": "pause"}
        assert "`local` volume cannot be changed" in pyswarm.fails(
            "volume", "update", "-o", "standby=1m", "x1", **admin
        )
        assert "has no standby" in pyswarm.fails("volume", "failover", "-y", "data", **admin)
        assert "no such cluster volume" in pyswarm.fails("volume", "failover", "-y", "", **admin)
        assert pyswarm.ok("volume", "ls", "-q", **viewer) == "data\n"
        assert "new (pause)" in pyswarm.ok("volume", "ls", "--cluster", **viewer)

        pyswarm.ok("service", "create", "-d", "--name=db", "--mount=type=cluster,src=data,dst=/a", "localhost:1/db")
        mounts = pyswarm.ok("service", "inspect", "-f", "{{json .Spec.TaskTemplate.ContainerSpec.Mounts}}", "db")
        assert json.loads(mounts) == [{"Type": "cluster", "Source": "data", "Target": "/a"}]
        assert "db" in pyswarm.fails("volume", "rm", "-f", "data", **admin)
        pyswarm.ok("service", "rm", "db")

        pyswarm.ok("volume", "create", "-d", "cluster", "spare", **admin)
        assert "admin" in pyswarm.fails("volume", "rm", "spare", **viewer)
        assert pyswarm.ok("volume", "rm", "spare", **admin) == "spare\n"
        assert "no such cluster volume" in pyswarm.fails("volume", "rm", "other", **admin)
