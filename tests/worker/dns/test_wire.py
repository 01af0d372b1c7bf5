"""Questions are read, and answers written, as dnspython does."""

import dns.edns
import dns.flags
import dns.message
import dns.name
import dns.rcode
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.worker.dns import wire

NAMES = st.lists(st.binary(min_size=1, max_size=40), max_size=6).map(lambda labels: dns.name.Name([*labels, b""]))
QUERIES = st.builds(
    dns.message.make_query,
    NAMES,
    st.integers(1, 65535),
    id=st.integers(0, 65535),
    payload=st.none() | st.integers(0, 65535),
    options=st.none() | st.just([dns.edns.GenericOption(dns.edns.OptionType.PADDING, bytes(9))]),
)


@settings(max_examples=examples(60))
@given(QUERIES, st.sets(st.binary(min_size=4, max_size=4), max_size=5))
def test_a_response_matches_its_query(query: dns.message.Message, addresses: set[bytes]) -> None:
    question = wire.read_question(query.to_wire())
    reply = dns.message.from_wire(wire.answer(question, wire.NOERROR, wire.A, list(addresses)))

    asked = query.question[0]
    assert question.name == b".".join(label.replace(b".", b"\\.") for label in asked.name.labels[:-1]).lower()
    assert question.kind == asked.rdtype
    assert query.is_response(reply)
    assert reply.question[0].name.labels == asked.name.labels
    assert reply.edns == query.edns
    assert {value.to_wire() for records in reply.answer for value in records} == addresses


@pytest.mark.long
@settings(max_examples=examples(200))
@given(QUERIES, st.lists(st.tuples(st.integers(0, 400), st.integers(0, 255)), max_size=3), st.integers(0, 400))
def test_a_damaged_question_is_read_as_dnspython_reads_it_or_refused(
    query: dns.message.Message, damage: list[tuple[int, int]], length: int
) -> None:
    message = bytearray(query.to_wire())
    for at, value in damage:
        message[at % len(message)] = value
    damaged = bytes(message[: length or None])
    try:
        question = wire.read_question(damaged)
    except wire.Unanswerable as error:
        refusal = error.reply
    else:
        theirs = dns.message.from_wire(damaged, question_only=True)
        assert theirs.is_response(dns.message.from_wire(wire.answer(question)))
        return
    assert len(refusal) <= len(damaged)
    assert not refusal or dns.message.from_wire(refusal).rcode() != dns.rcode.NOERROR


def test_clients_keep_an_address_for_five_seconds() -> None:
    question = wire.read_question(dns.message.make_query("db", "A").to_wire())
    assert dns.message.from_wire(wire.answer(question, values=[bytes(4)])).answer[0].ttl == 5


@pytest.mark.parametrize(("payload", "limit"), [(None, 512), (100, 512), (1000, 1000), (4096, 1232)])
def test_a_response_fits_the_clients_payload_size(payload: int | None, limit: int) -> None:
    question = wire.read_question(dns.message.make_query("db", "A", payload=payload).to_wire())
    capacity = wire.max_values(question, 4, question.datagram_bytes)
    assert limit - 16 < len(wire.answer(question, values=[bytes(4)] * capacity)) <= limit


@pytest.mark.parametrize(
    ("message", "code"),
    [
        pytest.param(dns.message.make_query("db", "A", use_edns=1).to_wire(), dns.rcode.BADVERS, id="a later EDNS"),
        pytest.param(dns.message.make_query("db", "A", flags=5 << 11).to_wire(), dns.rcode.NOTIMP, id="an update"),
        pytest.param(bytes(12), dns.rcode.FORMERR, id="no question"),
        pytest.param(bytes(5) + b"\1" + bytes(6) + b"\xc0\x0c\0\1\0\1", dns.rcode.FORMERR, id="a pointer to itself"),
        pytest.param(bytes(5) + b"\1" + bytes(6) + b"\1a" * 128 + b"\0\0\1\0\1", dns.rcode.FORMERR, id="too long"),
        pytest.param(dns.message.make_query("db", "A", flags=dns.flags.QR).to_wire(), None, id="an answer"),
    ],
)
def test_an_invalid_query_gets_the_right_error_code(message: bytes, code: int | None) -> None:
    with pytest.raises(wire.Unanswerable) as refused:
        wire.read_question(message)
    assert (dns.message.from_wire(refused.value.reply).rcode() if refused.value.reply else None) == code
