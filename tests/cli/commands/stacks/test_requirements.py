"""The managers' warnings about paths that nodes lack are printed before a deploy, and never block it."""

from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving

from pyswarm.proto.errors import PermissionDenied, SwarmError
from pyswarm.proto.v1 import control_pb2_grpc, needs_pb2, needs_pb2_grpc

CREATE = ("service", "create", "-d", "--no-resolve-image", "--name", "web")
BIND = ("--mount", "type=bind,source=/srv,target=/srv")


class FakeNeeds(needs_pb2_grpc.NeedsServicer):
    def __init__(self, control: FakeControl, failure: SwarmError | None) -> None:
        self._control = control
        self._failure = failure

    async def ListUnmetNeeds(self, request: Any, context: Any) -> needs_pb2.ListUnmetNeedsResponse:
        if self._failure is not None:
            raise self._failure
        return needs_pb2.ListUnmetNeedsResponse(warnings=[f"asked with {len(self._control.services)} services"])


@pytest.mark.parametrize(
    ("flags", "failure", "warning"),
    [
        pytest.param(BIND, None, "Warning: asked with 0 services\n", id="before anything is created"),
        pytest.param((), None, "", id="no request for a service without requirements"),
        pytest.param(BIND, PermissionDenied("it is open to admins"), "", id="a refusal is left to the next call"),
    ],
)
def test_create_warns_of_unmet_requirements(
    pyswarm: Any, flags: tuple[str, ...], failure: SwarmError | None, warning: str
) -> None:
    control = FakeControl()
    with serving(
        pyswarm.paths.manager_socket,
        lambda server: control_pb2_grpc.add_ControlServicer_to_server(control, server),
        lambda server: needs_pb2_grpc.add_NeedsServicer_to_server(FakeNeeds(control, failure), server),
    ):
        result = pyswarm.run(*CREATE, *flags, "web:1")
    assert (result.status, result.err, len(control.services)) == (0, warning, 1)
