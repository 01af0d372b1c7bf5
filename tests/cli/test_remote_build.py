"""Replies of a build are split so that the relay accepts them, and its node gets only the logins that it needs."""

import base64
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from pyswarm.cli.client.builds.remote_build import _BuildSession, split_reply
from pyswarm.cli.client.relay import MESSAGE_BYTES_MAX
from pyswarm.cli.library.projects.building.dockerfile_reads import named_registries
from pyswarm.cli.settings import Settings
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import build_pb2 as pb


def test_large_data_keeps_its_entry_and_order() -> None:
    data = bytes(range(256)) * 4097
    parts = list(split_reply(pb.SessionReply(number=3, entry=7, data=data)))
    assert b"".join(part.data for part in parts) == data
    assert all(len(part.data) <= MESSAGE_BYTES_MAX and (part.number, part.entry) == (3, 7) for part in parts)


def test_only_the_last_part_of_a_long_listing_ends_it() -> None:
    entries = [pb.ContextEntry(path=b"%01000d" % number) for number in range(2000)]
    parts = list(split_reply(pb.SessionReply(entries=entries, is_last=True)))
    assert [entry for part in parts for entry in part.entries] == entries
    assert max(part.ByteSize() for part in parts) <= MESSAGE_BYTES_MAX
    assert [part.is_last for part in parts] == [False] * (len(parts) - 1) + [True]


DOCKERFILE = b"""
ARG REGISTRY=default.invalid
FROM $REGISTRY/base:$TARGETARCH AS first
FROM unused.invalid/base
FROM scratch
COPY --from=first / /
COPY --from=replaced / /
RUN --mount=from=tools.invalid:5000/tools,target=/tools true
"""


def test_a_build_names_the_registries_of_the_images_that_its_target_needs() -> None:
    request = pb.BuildRequest(
        dockerfile_text=DOCKERFILE,
        arguments={"REGISTRY": "chosen.invalid"},
        named_contexts={"replaced": pb.BuildContext(address="docker-image://context.invalid/files:1")},
    )
    assert named_registries(request) == {"chosen.invalid", "tools.invalid:5000", "context.invalid"}
    assert named_registries(pb.BuildRequest(dockerfile_text=b"FROM team/base")) == {"docker.io"}
    assert (
        named_registries(pb.BuildRequest(dockerfile_text=b"NONSENSE")) == named_registries(pb.BuildRequest()) == set()
    )


class AskingNode:
    """Asks for a login to each registry, and collects the replies."""

    def __init__(self, *registries: str) -> None:
        self.registries = registries
        self.replies: list[pb.SessionReply] = []

    async def build_outputs(self) -> AsyncIterator[pb.BuildOutput]:
        for registry in self.registries:
            yield pb.BuildOutput(question=pb.SessionQuery(login=registry))

    async def send(self, message: Any) -> None:
        self.replies += message.replies.replies


async def test_a_node_gets_no_login_to_another_registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node: Any = AskingNode("named.invalid", "other.invalid")
    login = {"auth": base64.b64encode(b"ann:password").decode()}
    (tmp_path / "config.json").write_text(json.dumps({"auths": dict.fromkeys(node.registries, login)}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    outputs: list[pb.BuildOutput] = []
    session = _BuildSession(Settings(NodePaths(tmp_path)), node, outputs.append, {"named.invalid"})

    assert [output async for output in session.start(node.build_outputs())] == []

    assert [reply.missing for reply in node.replies] == [False, True]
    assert ["other.invalid was not sent" in output.warning for output in outputs] == [True]
