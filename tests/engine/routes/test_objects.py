"""Containers, images and volumes through Docker's API, on a real node. Statuses and words are dockerd's."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import EngineClient
from lib.runtime.own_node import IMAGE, StandaloneNode

from pyswarm.common.node.kept_volumes import write_kept_volumes

pytestmark = [pytest.mark.kernel, pytest.mark.long]

MIB = 1 << 20
MINE = '{"label":["objects"]}'


@pytest.fixture
async def engine(own_node: StandaloneNode, tmp_path: Path) -> AsyncIterator[EngineClient]:
    client = EngineClient(own_node.socket("docker.sock"), tmp_path)
    yield client
    for each in (await client.ask("GET", f"/containers/json?all=1&filters={MINE}")).json:
        await client.ask("DELETE", f"/containers/{each['Id']}?force=1&v=1")
    await client.ask("POST", f"/v1.41/volumes/prune?filters={MINE}")


async def create(engine: EngineClient, name: str, *command: str, **host: object) -> str:
    body = {"Image": IMAGE, "Cmd": command, "Labels": {"objects": ""}, "HostConfig": {"NetworkMode": "none", **host}}
    heard = await engine.ask("POST", f"/containers/create?name={name}", body)
    assert heard.status == 201, heard.message
    return str(heard.json["Id"])


async def inspect(engine: EngineClient, name: str) -> Any:
    return (await engine.ask("GET", f"/containers/{name}/json")).json


async def test_each_lifecycle_step_has_dockers_status(engine: EngineClient) -> None:
    made = await create(engine, "web", "sleep", "60")
    steps = [
        ("stop", 304), ("kill", 409), ("pause", 409), ("start", 204), ("start", 304), ("unpause", 500), ("pause", 204),
        ("pause", 409), ("start", 409), ("unpause", 204), ("kill?signal=X", 400), ("restart?t=0", 204),
        ("rename?name=web", 400), ("rename?name=www", 204), ("start", 404),
    ]  # fmt: skip
    for step, status in steps:
        response = await engine.ask("POST", f"/containers/web/{step}")
        assert response.status == status, (step, response.body)
    assert "You cannot remove a running container" in (await engine.ask("DELETE", "/containers/www")).message
    assert (await engine.ask("POST", f"/containers/{made[:12]}/kill")).status == 204
    inspected = await inspect(engine, "www")
    assert (inspected["Name"], inspected["State"]["Status"], inspected["State"]["ExitCode"]) == ("/www", "exited", 137)
    assert (await engine.ask("POST", f"/containers/prune?filters={MINE}")).json["ContainersDeleted"] == [made]


async def test_a_missing_executable_is_a_client_error(engine: EngineClient) -> None:
    await create(engine, "wrong", "nothing")
    heard = await engine.ask("POST", "/containers/wrong/start")
    assert (heard.status, "executable file not found" in heard.message) == (400, True)
    state = (await inspect(engine, "wrong"))["State"]
    assert (state["Status"], state["ExitCode"]) == ("created", 127)


async def test_an_image_may_be_named_by_its_whole_id(engine: EngineClient) -> None:
    image = (await engine.ask("GET", f"/images/{IMAGE}/json")).json["Id"].removeprefix("sha256:")
    body = {"Image": image, "Hostname": "a_b", "Labels": {"objects": ""}}
    assert (await engine.ask("POST", "/containers/create", body)).status == 201
    assert [each["Image"] for each in (await engine.ask("GET", f"/containers/json?all=1&filters={MINE}")).json] == [
        image
    ]


async def test_a_missing_directory_is_rejected_immediately(engine: EngineClient) -> None:
    host = {"Mounts": [{"Type": "bind", "Source": "/nowhere", "Target": "/x"}]}
    heard = await engine.ask("POST", "/containers/create", {"Image": IMAGE, "HostConfig": host})
    assert (heard.status, "bind source path does not exist: /nowhere" in heard.message) == (400, True)


async def test_inspect_reflects_an_update(engine: EngineClient) -> None:
    await create(engine, "small", "true", Memory=64 * MIB, PidsLimit=9)
    changes = {"MemorySwap": 64 * MIB, "CpuShares": 5, "RestartPolicy": {"Name": "always", "MaximumRetryCount": 0}}
    assert (await engine.ask("POST", "/containers/small/update", changes)).status == 200
    wanted = {**changes, "Memory": 64 * MIB, "PidsLimit": 9}
    inspected = (await inspect(engine, "small"))["HostConfig"]
    assert {name: inspected[name] for name in wanted} == wanted


async def test_a_volume_stays_while_it_is_used_and_a_named_one_until_all_are_pruned(engine: EngineClient) -> None:
    for name in ("kept", "kept", ""):
        made = await engine.ask("POST", "/volumes/create", {"Name": name, "Labels": {"objects": ""}})
        assert made.status == 201
    user = await create(engine, "user", "true", Binds=["kept:/d:ro"])
    assert [(each["Name"], each["Mode"]) for each in (await inspect(engine, "user"))["Mounts"]] == [("kept", "ro")]
    assert (await engine.ask("DELETE", "/volumes/kept")).message == f"remove kept: volume is in use - [{user}]"
    await engine.ask("DELETE", "/containers/user?v=1")
    pruned = [await engine.ask("POST", f"/v{version}/volumes/prune?filters={MINE}") for version in ("1.42", "1.41")]
    assert [each.json["VolumesDeleted"] for each in pruned] == [[made.json["Name"]], ["kept"]]
    assert [(await engine.ask("DELETE", f"/volumes/kept{query}")).status for query in ("", "?force=1")] == [404, 204]


async def test_a_prune_keeps_the_volume_in_which_a_service_has_its_data(
    engine: EngineClient, own_node: StandaloneNode
) -> None:
    for name in ("of-db", "of-no-service"):
        await engine.ask("POST", "/volumes/create", {"Name": name, "Labels": {"objects": ""}})
    file = own_node.paths.kept_volumes_file
    file.parent.mkdir(parents=True, exist_ok=True)
    write_kept_volumes(file, {"of-db": "db"})
    try:
        pruned = await engine.ask("POST", f"/v1.41/volumes/prune?filters={MINE}")
    finally:
        file.unlink()
    assert pruned.json["VolumesDeleted"] == ["of-no-service"]
