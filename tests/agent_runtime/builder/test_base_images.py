"""Builds on images of a registry, also of other platforms, and what a push of the result sends."""

import pytest
from lib.images import oci_images
from lib.images.build_host import BuildHost
from lib.images.oci_images import entry, layer_tar, make_image, make_index
from lib.images.registry import docker_registry

from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


async def test_a_base_is_pulled_for_its_platform_and_not_pushed_again(node: BuildHost) -> None:
    images = {
        name: make_image(layer_tar(entry("for", name.encode())), architecture=name) for name in ("amd64", "arm64")
    }
    with docker_registry() as registry:
        for name, image in images.items():
            oci_images.push(registry.url, "base", name, image)
        index = make_index(*images.items())
        oci_images.push_manifest(registry.url, "base", "1", index, "application/vnd.oci.image.index.v1+json")
        text, name = f"FROM {registry.host}/base:1\nCOPY f /", f"{registry.host}/app:1"

        own = await node.build(text, {"f": "x"}, tags=[name])
        other = await node.build(text, {"f": "x"}, platform="linux/arm64")
        assert (own.text("for"), other.text("for"), other.config["architecture"]) == ("amd64", "arm64", "arm64")
        assert (await node.config_of(f"{registry.host}/base:1"))["architecture"] == "amd64"

        statuses = {step.status async for step in node.stub.PushImage(runtime_pb2.PushImageRequest(reference=name))}
        assert {"Mounted from base", "Pushed"} <= statuses
        pulled = await node.build(f"FROM {name}", pull=True)
        assert (pulled.text("f"), pulled.config["rootfs"]) == ("x", own.config["rootfs"])
        with pytest.raises(NotFound, match=r"^Dockerfile:1:1: "):
            await node.build(f"FROM {registry.host}/none")
    assert (await node.build(text, {"f": "x"})).done == []
