"""A method of the protocol that a listener does not serve is refused like an unknown one."""

from pathlib import Path

import pytest
from lib.fakes.control import serving

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.errors import PermissionDenied, Reason
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc


async def test_a_caller_whom_the_rule_admits_learns_that_the_method_is_missing(tmp_path: Path):
    socket = tmp_path / "s"
    with serving(socket, lambda _: None):
        async with open_unix_channel(socket) as channel:
            with pytest.raises(PermissionDenied) as refused:
                await control_pb2_grpc.ControlStub(channel).GetInfo(control_pb2.GetInfoRequest())
    assert refused.value.reason == Reason.UNKNOWN_METHOD
