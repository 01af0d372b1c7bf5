"""`read_volumes` with the real command and a real manager, for a node that is down."""

from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from lib.managers.user_cluster import user_cluster
from lib.specs.builders import a_node

from pyswarm.cli.main import cli
from pyswarm.deploy.machines.interface import Machine, MachineState, Role
from pyswarm.deploy.machines.shells import CommandResult
from pyswarm.deploy.machines.steps.cluster_state import Member, Node
from pyswarm.deploy.machines.steps.policy import MachineVolumes
from pyswarm.deploy.machines.steps.volumes import read_volumes
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.data_locations import DataLocation, DataUse, Storage, location_id
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume


@pytest.mark.long
def test_the_volumes_of_a_node_that_is_down_come_from_the_records() -> None:
    with user_cluster() as cluster:

        def attempt(*arguments: str, **_: float) -> CommandResult:
            result = CliRunner().invoke(
                cli, ["--root", str(cluster.leader.paths.root), *arguments], catch_exceptions=False
            )
            return CommandResult(result.exit_code, result.stdout, result.stderr)

        cluster.write(
            Create(a_node("n1", state=NodeState.DOWN, version=0)),
            Create(
                DataLocation(
                    location_id(Storage("rows"), "n1"),
                    storage=Storage("rows"),
                    node_id="n1",
                    name_on_node="rows",
                    slots=(DataUse("db", 1, has_run=True),),
                )
            ),
            Create(ManagedVolume("v1", name="pg", node_id="n1", cluster=ClusterVolume(epoch=1))),
        )
        options = ("--detach", "--no-resolve-image", "--name=db", "--mount=source=rows,target=/data")
        created = attempt("service", "create", *options, "registry.test/db:1")
        assert created.status == 0, created
        manager: Any = SimpleNamespace(attempt=attempt)
        member = Member(Machine("w1", Role.WORKER, MachineState.STOPPED), Node("n1", state="down"))
        assert read_volumes(manager, manager, [member]) == {"w1": MachineVolumes(local=("rows",), cluster=("pg",))}
