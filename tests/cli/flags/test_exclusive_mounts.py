"""The mount option `exclusive` in flags, stack files, inspect output and Docker's API."""

import pytest
from lib.worlds.volume_world import BIND, LOCAL, exclusive, mounting, read_only
from msgspec.structs import replace

from pyswarm.cli.compose.parse import parse_stack
from pyswarm.cli.flags.values import parse_mount
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.cluster.service_json import spec_json
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.engine.docker_json.docker_form import docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import Mount


def test_the_exclusive_flag_is_parsed():
    assert parse_mount("source=pg,target=/data,exclusive") == exclusive(LOCAL)
    assert parse_mount("type=bind,source=/srv/pg,target=/data,exclusive=true") == exclusive(BIND)
    assert parse_mount("source=pg,target=/data,exclusive=false") == LOCAL


@pytest.mark.parametrize(
    ("mount", "words"), [(read_only(LOCAL), "both read-only and exclusive"), (replace(LOCAL, source=""), "cannot be")]
)
def test_it_is_refused_where_it_would_have_no_effect(mount: Mount, words: str):
    with pytest.raises(InvalidArgument, match=words):
        validate_service_spec(mounting(exclusive(mount)))


@pytest.mark.parametrize(
    ("mount", "volume", "is_exclusive"),
    [
        ("pg:/data", "{}", False),
        ("pg:/data", "{x-exclusive: true}", True),
        ("pg:/data", "{x-exclusive: true, external: true}", True),
        ("pg:/data:ro", "{x-exclusive: true}", False),
        ("{type: volume, source: pg, target: /data}", "{x-exclusive: true}", True),
        ("{type: volume, source: pg, target: /data, read_only: true}", "{x-exclusive: true}", False),
        ("{type: volume, source: pg, target: /data, volume: {x-exclusive: true}}", "{}", True),
        ("{type: volume, source: pg, target: /data, x-exclusive: true}", "{}", True),
        ("{type: bind, source: /srv/pg, target: /data, bind: {x-exclusive: true}}", "{}", True),
    ],
)
def test_the_stack_file_key_is_parsed(mount: str, volume: str, is_exclusive: bool):
    text = f"services:\n  db:\n    image: db:1\n    volumes:\n      - {mount}\nvolumes:\n  pg: {volume}\n"
    (spec,) = parse_stack([("stack.yaml", text)], stack="shop", environment={}).services
    assert [each.exclusive for each in spec.task_template.container_spec.mounts] == [is_exclusive]


def test_inspect_shows_it_and_a_docker_client_that_cannot_see_it_keeps_it():
    stored = mounting(exclusive(LOCAL))
    assert spec_json(stored)["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Exclusive"] is True
    sent = docker_spec(stored)
    mounts = sent["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert "Exclusive" not in mounts[0]
    mounts[0]["VolumeOptions"] = {"NoCopy": True}
    mounts.insert(0, {"Type": "tmpfs", "Target": "/tmp"})
    updated = merge_service_update(stored, RecordingObject(sent), version=(1, 44))
    assert [mount.exclusive for mount in updated.task_template.container_spec.mounts] == [False, True]
