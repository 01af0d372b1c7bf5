"""The filter for unknown fields, and the field numbers that it relies on. users/ has the test of every method."""

import pytest

from pyswarm.manager.api.unknown_fields import MARKER, without_unknown_fields
from pyswarm.proto.codec.messages import check_understood
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1.logs_pb2 import SubscribeLogsRequest
from pyswarm.proto.v1.node_storage_pb2 import GetNodeStorageRequest, NodeStorageQuery
from pyswarm.proto.v1.relay_pb2 import RelayRequest


@pytest.mark.parametrize("unknown", [b"\xba\x3e\x01x", b"\x0a\x01x"], ids=["free number", "other wire type"])
def test_a_nested_unknown_field_is_removed_and_a_later_manager_can_still_refuse_the_request(unknown: bytes) -> None:
    request = SubscribeLogsRequest(options={"tail": 5})
    expected = request.SerializeToString() + MARKER
    request.options.MergeFromString(unknown)

    assert without_unknown_fields(request.SerializeToString(), SubscribeLogsRequest) == expected
    assert without_unknown_fields(expected, SubscribeLogsRequest) == expected
    assert without_unknown_fields(request, SubscribeLogsRequest) is request
    assert request.SerializeToString() == expected
    with pytest.raises(InvalidArgument):
        check_understood(request)


def test_an_overridden_member_of_a_oneof_is_not_passed_to_a_reader_that_knows_only_that_one() -> None:
    overridden, last = RelayRequest(storage_query=b"x"), RelayRequest(written_files=True)
    data = overridden.SerializeToString() + last.SerializeToString()

    assert without_unknown_fields(data, RelayRequest) == last.SerializeToString()


def test_a_malformed_request_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="not a valid RelayRequest"):
        without_unknown_fields(b"\xff", RelayRequest)


def test_no_field_of_a_listing_means_an_operation_to_an_agent() -> None:
    """Agents decode the same bytes as both messages."""
    listing, operation = GetNodeStorageRequest.DESCRIPTOR, NodeStorageQuery.DESCRIPTOR
    assert max(listing.fields_by_number) < min(operation.fields_by_number)
