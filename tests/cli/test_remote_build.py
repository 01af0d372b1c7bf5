"""Replies of a build are split so that the relay accepts them."""

from pyswarm.cli.client.relay import MESSAGE_BYTES_MAX
from pyswarm.cli.client.remote_build import split_reply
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
