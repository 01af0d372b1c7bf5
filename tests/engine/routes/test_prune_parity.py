"""`pyswarm` and Docker's CLI list and delete the same objects for the same filters, and those that dockerd would."""

from pathlib import Path

import pytest
from lib.docker_api.client import EngineClient
from lib.runtime.own_node import IMAGE, StandaloneNode, busybox_image

pytestmark = [pytest.mark.kernel, pytest.mark.long]

LABELS = {"none": "", "a": "--label a", "ab": "--label a --label b"}
CREATE = {
    "container": f"create --network none --label parity LABELS --name NAME {IMAGE} true",
    "volume": "volume create --label parity LABELS NAME",
    "network": "network create --label parity LABELS NAME",
}
LIST = {
    "container": "ps -a --format {{.Names}}",
    "volume": "volume ls -q",
    "network": "network ls --format {{.Name}}",
    "image": "images --format {{.Repository}}",
}


class Clients:
    def __init__(self, node: StandaloneNode, folder: Path) -> None:
        self.node, self._engine = node, EngineClient(node.socket("docker.sock"), folder)

    async def run(self, program: str, line: str) -> str:
        if program == "pyswarm":
            return self.node.pyswarm(*line.split())
        result = await self._engine.docker(*line.split())
        assert result.returncode == 0, result.stderr
        return result.stdout.decode()

    async def names(self, program: str, kind: str, filters: str = "") -> set[str]:
        listed = await self.run(program, f"{LIST[kind]} -f label=parity {filters}")
        return {name.rpartition("parity-")[2] for name in listed.split()}


@pytest.fixture
def clients(own_node: StandaloneNode, tmp_path: Path) -> Clients:
    return Clients(own_node, tmp_path)


@pytest.mark.parametrize("program", ["pyswarm", "docker"])
@pytest.mark.parametrize("kind", LIST)
async def test_filters_select_what_dockerd_selects(clients: Clients, kind: str, program: str) -> None:
    for name, labels in LABELS.items():
        if kind == "image":
            image = busybox_image(Labels=dict.fromkeys(("parity", *labels.split()[1::2]), ""))
            clients.node.load(image, f"lab.test/parity-{name}:1")
        else:
            await clients.run("docker", CREATE[kind].replace("LABELS", labels).replace("NAME", f"parity-{name}"))
    prune = f"{kind} prune -f --filter label=parity {'--all' if kind == 'image' else ''}"
    # Debian's client speaks API 1.41, in which a prune also removes named volumes.
    all_volumes = "--all" if (kind, program) == ("volume", "pyswarm") else ""
    try:
        assert await clients.names(program, kind, "-f label=a -f label=b") == {"ab"}
        if kind in ("container", "network"):
            await clients.run(program, f"{prune} --filter until=1h")
            assert await clients.names("docker", kind) == set(LABELS)
        await clients.run(program, f"{prune} {all_volumes} --filter label!=a --filter label!=b")
        assert await clients.names("docker", kind) == {"ab"}
    finally:
        await clients.run("docker", prune)


@pytest.mark.parametrize("program", ["pyswarm", "docker"])
async def test_a_label_of_its_image_protects_a_container_from_system_prune(clients: Clients, program: str) -> None:
    clients.node.load(busybox_image(Labels={"parity": "", "keep": ""}), "lab.test/parity-kept:1")
    await clients.run("docker", "create --network none --name parity-kept lab.test/parity-kept:1 true")
    await clients.run(program, "system prune -f --all --filter label=parity --filter label!=keep")
    assert await clients.names(program, "container") == {"kept"}
    await clients.run(program, "system prune -f --all --filter label=parity")
    assert await clients.names(program, "container") == await clients.names(program, "image") == set()
