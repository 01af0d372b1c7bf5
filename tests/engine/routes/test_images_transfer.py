"""Images go to a registry and come back through Docker's API, with the login that the client brings."""

import asyncio
import base64
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.images.oci_images import OCI_INDEX, digest_of, entry, layer_tar, make_image, make_index, push, push_manifest
from lib.images.registry import LOGIN, LocalRegistry, docker_registry
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.deploy.lab import images

pytestmark = [pytest.mark.kernel, pytest.mark.long]

LOGGED_IN = {"X-Registry-Auth": base64.urlsafe_b64encode(b'{"username":"me","password":"secret"}').decode().rstrip("=")}


@pytest.fixture(scope="module")
def registry() -> Iterator[LocalRegistry]:
    with docker_registry(wants_login=True) as running:
        yield running


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[RuntimeHost]:
    host = RuntimeHost(tmp_path)
    host.program = ("-m", "pyswarm.agent_runtime.main", "--root", str(host.root))
    try:
        await host.start_daemon()
        yield host
    finally:
        await host.close()


@pytest.fixture
async def engine(host: RuntimeHost, tmp_path: Path) -> AsyncIterator[EngineClient]:
    """Its node has the image `small:1`."""
    images.write_layout(images.build_image({"a": b"12345"}, {}), tmp_path / "image.tar", "small:1")
    async with running_engine(host.paths) as client:
        heard = await client.ask("POST", "/images/load", (tmp_path / "image.tar").read_bytes())
        assert heard.lines == [{"stream": "Loaded image: small:1\n"}]
        yield client


async def test_an_image_is_pushed_and_pulled_with_a_login_that_is_not_stored(
    engine: EngineClient, host: RuntimeHost, registry: LocalRegistry
) -> None:
    name = f"{registry.host}/team/small"
    for tag in ("1", "2"):
        assert (await engine.ask("POST", f"/images/small:1/tag?repo={name}&tag={tag}")).status == 201
    without_login = f"no basic auth credentials: registry {registry.host} requires a login. Log in"
    assert (await engine.ask("POST", f"/images/{name}/push?tag=1")).lines[-1]["error"].startswith(without_login)
    pushed = (await engine.ask("POST", f"/images/{name}/push", headers=LOGGED_IN)).lines
    digest = pushed[-1]["aux"]["Digest"]
    assert [line["aux"]["Tag"] for line in pushed if "aux" in line] == ["1", "2"]
    remote = (await engine.ask("GET", f"/distribution/{name}:1/json", headers=LOGGED_IN)).json
    assert (remote["Descriptor"]["digest"], remote["Platforms"][0]["os"]) == (digest, "linux")

    image_id = (await engine.ask("GET", "/images/small:1/json")).json["Id"]
    assert (await engine.ask("DELETE", f"/images/{image_id}")).status == 409
    assert {"Deleted": image_id} in (await engine.ask("DELETE", f"/images/{image_id}?force=1")).json
    refused = await engine.ask("POST", f"/images/create?fromImage={name}&tag=1")
    assert (refused.status, refused.message.startswith(without_login)) == (500, True)
    wrong = {"X-Registry-Auth": base64.b64encode(b'{"username": "a", "password": "b"}').decode()}
    denied = await engine.ask("POST", f"/images/create?fromImage={name}&tag=1", headers=wrong)
    assert (denied.status, denied.message.split(f"pull access denied for {name}")[:-1]) == (404, [""])
    missing = await engine.ask("POST", f"/images/create?fromImage={name}&tag=3", headers=LOGGED_IN)
    assert (missing.status, missing.message.count("manifest unknown")) == (404, 1)

    pulled = (await engine.ask("POST", f"/images/create?fromImage={name}&tag=1", headers=LOGGED_IN)).lines
    assert list(dict.fromkeys(line["status"] for line in pulled)) == [
        "Pulling from team/small", "Pulling fs layer", "Downloading", "Download complete", "Extracting",
        "Pull complete", f"Digest: {digest}", f"Status: Downloaded newer image for {name}:1",
    ]  # fmt: skip
    again = (await engine.ask("POST", f"/images/create?fromImage={name}:1", headers=LOGGED_IN)).lines
    assert again[-1] == {"status": f"Status: Image is up to date for {name}:1"}
    await engine.ask("POST", f"/images/create?fromImage={name}", headers=LOGGED_IN)

    await host.kill_daemon()
    await host.start_daemon()
    async with running_engine(host.paths) as later:
        inspected = (await later.ask("GET", f"/images/{name}@{digest}/json")).json
    assert (inspected["RepoTags"], inspected["RepoDigests"]) == ([f"{name}:1", f"{name}:2"], [f"{name}@{digest}"])
    kept = await asyncio.to_thread(lambda: [each.read_bytes() for each in host.root.rglob("*") if each.is_file()])
    assert not [data for data in kept if LOGIN.encode() in data]


async def test_a_saved_image_is_pruned_and_loaded_again(engine: EngineClient) -> None:
    (listed,) = (await engine.ask("GET", "/images/json")).json
    assert (listed["RepoTags"], listed["Size"]) == (["small:1"], 5)
    saved = await engine.ask("GET", f"/images/get?names={listed['Id']}")
    missing = await engine.ask("GET", "/images/other/get")
    assert (missing.status, missing.json["message"].lower()) == (404, "no such image: other")
    assert (await engine.ask("POST", "/images/prune")).json == {"ImagesDeleted": None, "SpaceReclaimed": 0}
    pruned = (await engine.ask("POST", '/images/prune?filters={"dangling":["false"]}')).json
    assert pruned == {"ImagesDeleted": [{"Untagged": "small:1"}, {"Deleted": listed["Id"]}], "SpaceReclaimed": 5}
    truncated = await engine.ask("POST", "/images/load", saved.body[:700])
    assert (truncated.status, [sorted(line) for line in truncated.lines]) == (200, [["error", "errorDetail"]])
    loaded = await engine.ask("POST", "/images/load", saved.body)
    assert loaded.lines == [{"stream": f"Loaded image ID: {listed['Id']}\n"}]


async def test_a_platform_is_chosen_from_an_index_whose_digest_the_image_is_known_by(engine: EngineClient) -> None:
    made = make_image(layer_tar(entry("a", b"1")), architecture="s390x")
    index = make_index(("s390x", made))
    with docker_registry() as registry:
        await asyncio.to_thread(push, registry.url, "many", made.digest, made)
        await asyncio.to_thread(push_manifest, registry.url, "many", "1", index, OCI_INDEX)
        name = f"{registry.host}/many"
        assert "no matching manifest" in (await engine.ask("POST", f"/images/create?fromImage={name}:1")).message
        await engine.ask("POST", f"/images/create?fromImage={name}:1&platform=linux/s390x")
    inspected = (await engine.ask("GET", f"/images/{name}:1/json")).json
    assert (inspected["Architecture"], inspected["RepoDigests"]) == ("s390x", [f"{name}@{digest_of(index)}"])
    assert (await engine.ask("DELETE", f"/images/{inspected['RepoDigests'][0]}")).json == [
        {"Untagged": inspected["RepoDigests"][0]}
    ]
    assert (await engine.ask("GET", f"/images/{name}:1/json")).json["RepoDigests"] == []
