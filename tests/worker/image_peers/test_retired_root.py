"""An image download between nodes outlasts the root that its connection was made under."""

import os
from pathlib import Path

import pytest
from lib.images.oci_images import entry, layer_tar, make_image
from lib.images.peer_nodes import assigned, layer_node
from lib.pki.certificates import CertificateMaker
from lib.util.ports import free_port
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.rpc.tls import ROOT_CA
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.image_peers.servicer import LayersServicer

pytestmark = [pytest.mark.kernel, pytest.mark.long]

IMAGE = make_image(layer_tar(entry("file", os.urandom(1000))))


async def test_a_reader_of_a_retired_root_is_cut_off_and_continues_with_its_new_certificate(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
):
    for name in ("source.CONNECT_TIMEOUT_SECONDS", "speed.WINDOW_SECONDS"):
        monkeypatch.setattr(f"pyswarm.worker.image_peers.{name}", TIMEOUT_SECONDS)
    folder, old, new = tmp_path_factory.mktemp("n"), CertificateMaker(), CertificateMaker(root_name="new")

    def issue(maker: CertificateMaker, name: str) -> Path:
        return maker.issue(NodePaths(folder / name).certificates, name, role=Role.WORKER) / ROOT_CA

    new_root = issue(new, "other").read_text()
    for root_file in (issue(old, "a"), issue(old, "b")):
        root_file.write_text(root_file.read_text() + new_root)

    async def retire_old_root(*_: object) -> None:
        if (NodePaths(folder / "a").certificates / ROOT_CA).read_text() != new_root:
            issue(new, "a")
            issue(new, "b")

    monkeypatch.setattr(LayersServicer, "_pace", retire_old_root)
    async with (
        layer_node(folder / "a", "127.0.0.1", free_port()) as holder,
        layer_node(folder / "b", "127.0.0.1", free_port()) as reader,
    ):
        await holder.load("own/app:1", IMAGE)
        reference = f"127.0.0.1:{free_port()}/app@{IMAGE.digest}"
        assert await reader.fetch(assigned("b", reference, [holder.as_source], of_cluster=True)) == ""
        assert ((await reader.store.resolve(reference)).layers[0] / "file").exists()
    assert any("has retired" in str(vars(record)) for record in caplog.records)
