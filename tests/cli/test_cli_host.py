"""`--host` means there: what can only act on the machine where it is typed refuses, and touches nothing here."""

from typing import Any

import pytest
from lib.fake_supervisor import FakeSupervisor, serving_supervisor

from pyswarm.cli.client.runtime import connect_runtime
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.unlock_key import format_unlock_key

KEY = format_unlock_key(b"k" * 32)

ON_THIS_MACHINE = (
    "leave --force", "swarm leave", "init", "join --token SWMTKN-1-a-b 10.0.0.2:2377", "unlock",
    "node update --advertise-addr 10.0.0.9 self", "login -u me -p secret reg:5000", "logout reg:5000",
    "container ls", "ps", "container rm c1", "container prune -f", "container exec c1 sh", "container logs c1",
    "container stop c1", "container cp c1:/a -", "container stats --no-stream", "container events", "attach c1",
    "image ls", "image pull web", "image rm web", "image prune -f", "image tag a b", "inspect --type image web",
    "volume ls", "volume create v", "volume rm v", "volume prune -f", "system df", "system prune -f",
    "network connect back c1", "network disconnect back c1",
)  # fmt: skip


@pytest.mark.parametrize("words", ON_THIS_MACHINE)
def test_what_acts_here_refuses_another_host(pyswarm: Any, words: str) -> None:
    here = FakeSupervisor({})
    with serving_supervisor(pyswarm.paths.supervisor_socket, here):
        said = pyswarm.run("--host", "10.0.0.1:2377", *words.split(), input=f"{KEY}\n")
    assert said.status == 1, said
    assert "acts on the machine where it is typed, not on 10.0.0.1:2377" in said.err
    assert "ssh 10.0.0.1 pyswarm" in said.err
    assert here.asked == []


def test_the_environment_names_a_host_as_the_flag_does(pyswarm: Any) -> None:
    assert "PYSWARM_HOST" in pyswarm.fails("volume", "prune", "-f", PYSWARM_HOST="10.0.0.1")


async def test_no_way_to_this_nodes_runtime_forgets_the_host(pyswarm: Any) -> None:
    with pytest.raises(FailedPrecondition):
        async with connect_runtime(Settings(pyswarm.paths, "10.0.0.1")):
            pass
