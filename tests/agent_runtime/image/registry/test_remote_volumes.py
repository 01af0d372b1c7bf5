"""A registry image's `VOLUME`s are found without pulling it, also behind an index."""

from pathlib import Path

from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image, make_index

from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.proto.v1 import runtime_pb2 as pb


async def test_an_index_for_another_platform_leads_to_a_manifest_with_its_volumes(tmp_path: Path) -> None:
    image = make_image(layer_tar(entry("file", b"")), architecture="s390x", config={"Volumes": {"/data": {}}})
    store = ImageStore(tmp_path / "store", RegistrySettings(environment={}, logins=tmp_path / "logins"))
    async with faulty_registry(image) as registry:
        registry.tagged = make_index(("s390x", image))
        index = await store.describe_remote(registry.reference, pb.RegistryLogin())
        assert (index.HasField("volumes"), index.manifest_digest) == (False, image.digest)
        manifest = await store.describe_remote(f"{registry.reference}@{image.digest}", pb.RegistryLogin())
        assert list(manifest.volumes.paths) == ["/data"]
