"""The build commands: context inputs, result outputs, and which registry login is used."""

import asyncio
import io
import json
import subprocess
import tarfile
from base64 import urlsafe_b64encode
from pathlib import Path

import pytest
from lib.docker_api.client import running_engine
from lib.images.build_host import BuildHost, tar_of
from lib.images.registry import docker_registry
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


async def pyswarm(node: BuildHost, *words: str, data: bytes = b"", status: int = 0) -> bytes:
    whole = (*node.pyswarm, *words)
    done = await asyncio.to_thread(subprocess.run, whole, input=data, capture_output=True, timeout=TIMEOUT_SECONDS)
    assert done.returncode == status, done.stderr.decode()
    return done.stderr if status else done.stdout


async def test_a_context_on_standard_input_goes_to_several_outputs(node: BuildHost, tmp_path: Path) -> None:
    context = tar_of({"other": "FROM scratch\nCOPY f /", "f": "x" * 3_000_000})
    outputs = ("-o", "-", "-o", str(tmp_path / "files"), "-o", f"type=docker,name=saved,dest={tmp_path}/image")
    output = await pyswarm(node, "build", "-q", "-f", "other", *outputs, "-", data=context)
    with tarfile.open(fileobj=io.BytesIO(output)) as files, tarfile.open(tmp_path / "image") as image:
        assert (files.getnames(), (tmp_path / "files/f").stat().st_size) == (["f"], 3_000_000)
        assert json.load(image.extractfile("manifest.json"))[0]["RepoTags"] == ["saved:latest"]

    failed = tmp_path / "failed"
    failed.mkdir()
    lone = b"FROM scratch\nCOPY f /"
    assert b"not found" in await pyswarm(node, "build", "-o", f"type=tar,dest={failed}/t", "-", data=lone, status=1)
    assert list(failed.iterdir()) == []


async def test_a_build_pushes_with_the_nodes_login_and_pulls_with_a_clients(node: BuildHost, tmp_path: Path) -> None:
    with docker_registry(wants_login=True) as registry:
        name, metadata_file = f"{registry.host}/pushed:1", tmp_path / "metadata.json"
        await pyswarm(node, "login", "-u", "me", "--password-stdin", registry.host, data=b"secret")
        text = b"FROM scratch\nCOPY <<f /\npushed\nf"
        await pyswarm(node, "build", "--push", "-t", name, "--metadata-file", str(metadata_file), "-", data=text)
        link = registry.storage / "docker/registry/v2/repositories/pushed/_manifests/tags/1/current/link"
        assert json.loads(metadata_file.read_text())["containerimage.digest"] == link.read_text()
        await pyswarm(node, "logout", registry.host)

        context = tar_of({"Dockerfile": f"FROM {name}\nLABEL a=b"})
        logins = json.dumps({registry.host: {"username": "me", "password": "secret"}})
        headers = {"X-Registry-Config": urlsafe_b64encode(logins.encode()).decode()}
        async with running_engine(node.paths) as engine:
            assert b"Successfully built" not in (await engine.ask("POST", "/build?pull=1", context)).body
            assert b"Successfully built" in (await engine.ask("POST", "/build?pull=1", context, headers)).body
