"""Commands on a machine, and the lock that keeps two runs apart."""

import asyncio
from pathlib import Path
from typing import Any, cast

import pytest

from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.machines import LOCAL, Fleet, Machine, locked
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths


@pytest.fixture
def fleet(tmp_path: Path) -> Fleet:
    paths = NodePaths(tmp_path)
    paths.run.mkdir(parents=True)
    machine = Machine(
        name=LOCAL, engine=cast("Any", None), docker_info=JsonObject({}), docker_socket="", settings=Settings(paths),
        paths=paths, node_id="n1", cluster_id="c1", is_manager=False, shell=None, docker_api_version="1.41",
        clients=cast("Any", None),
    )  # fmt: skip
    return Fleet((machine,), None)


async def test_an_error_quotes_standard_error_but_not_the_output(fleet: Fleet):
    with pytest.raises(FailedPrecondition) as raised:
        await fleet.machines[0].run("sh", "-c", "cat; exit 3", action="read a secret", input=b"sesame")
    assert raised.value.message == "failed to read a secret on local: exit status 3"


async def test_a_second_run_is_refused_until_the_first_has_ended(fleet: Fleet):
    async with locked(fleet):
        assert await fleet.machines[0].run("echo", "free", action="print") == b"free\n"
        with pytest.raises(FailedPrecondition, match="still running on local"):
            async with locked(fleet, wait_seconds=0):
                pytest.fail("both runs hold the lock")
    async with locked(fleet, wait_seconds=0):
        pass


async def test_a_run_waits_for_a_command_that_has_outlived_the_last_run(fleet: Fleet, tmp_path: Path):
    command = fleet.machines[0].command("sh", "-c", 'echo; sleep 0.2; touch "$0"', str(tmp_path / "ended"))
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    assert process.stdout is not None
    await process.stdout.readline()
    async with locked(fleet):
        assert (tmp_path / "ended").exists()
    await process.wait()


async def test_an_error_in_the_locked_block_is_raised_as_it_is(fleet: Fleet):
    with pytest.raises(FailedPrecondition, match="none of the machines"):
        async with locked(fleet):
            await fleet.cluster.info()
