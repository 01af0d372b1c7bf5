"""The DNS wire format (pure): parse queries and encode answers, per RFC 1035 and RFC 6891 (EDNS).

Covers only what is needed to answer with addresses and names. Everything else is forwarded unchanged.
"""

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple

A: Final = 1
PTR: Final = 12
AAAA: Final = 28
ANY: Final = 255
_OPT: Final = 41
INTERNET: Final = 1

NOERROR: Final = 0
FORMERR: Final = 1
SERVFAIL: Final = 2
NXDOMAIN: Final = 3
NOTIMP: Final = 4
REFUSED: Final = 5
BADVERS: Final = 16

TTL_SECONDS: Final = 5
"""Short, because tasks come and go and queries are cheap."""

PLAIN_BYTES: Final = 512
DATAGRAM_BYTES: Final = 1232
"""The payload that fits in the minimum IPv6 MTU."""
STREAM_BYTES: Final = 65_535

_NAME_BYTES = 255
_LABEL_BYTES = 63
_HEADER = struct.Struct("!2sHHHHH")
_TYPE_AND_CLASS = struct.Struct("!HH")
_RECORD = struct.Struct("!HHIH")
_IS_ANSWER, _OPCODE, _TRUNCATED, _RECURSION_DESIRED, _RECURSION_AVAILABLE = 0x8000, 0x7800, 0x200, 0x100, 0x80
_AUTHORITATIVE = 0x400
_QNAME_POINTER = b"\xc0\x0c"
"""A compression pointer to the question's name, which follows the header."""
_OWN_OPT_BYTES = 1 + _RECORD.size


class Question(NamedTuple):
    """`name` is in lower case, with dots between its labels. `head` is the message up to the question's end.

    `edns_bytes` is the largest datagram that the client accepts, 0 if it does not support EDNS.
    """

    name: bytes
    kind: int
    is_internet: bool
    head: bytes
    edns_bytes: int = 0

    @property
    def datagram_bytes(self) -> int:
        return min(self.edns_bytes, DATAGRAM_BYTES) or PLAIN_BYTES


class Unanswerable(Exception):
    """The message is not a supported query. `reply` is the error response; empty if none is to be sent."""

    def __init__(self, reply: bytes = b"") -> None:
        super().__init__()
        self.reply = reply


def read_question(message: bytes) -> Question:
    """Parse the question of a message. Raises Unanswerable."""
    if len(message) < _HEADER.size:
        raise Unanswerable
    id, flags, questions, answers, authorities, additional = _HEADER.unpack_from(message)
    if flags & _IS_ANSWER:
        raise Unanswerable  # otherwise two servers could answer each other forever
    code = NOTIMP if flags & _OPCODE else FORMERR
    if code == FORMERR and questions == 1 and not answers and not authorities:
        try:
            return _question_in(message, additional)
        except (IndexError, ValueError, struct.error):
            code = FORMERR
    raise Unanswerable(_HEADER.pack(id, _IS_ANSWER | flags & (_OPCODE | _RECURSION_DESIRED) | code, 0, 0, 0, 0))


def _question_in(message: bytes, additional: int) -> Question:
    labels = []
    offset = _HEADER.size
    while length := message[offset]:
        # A compression pointer is invalid here: no name precedes the question.
        if length > _LABEL_BYTES or offset + length + 2 - _HEADER.size > _NAME_BYTES:
            raise ValueError("invalid name")
        # A dot within a label must not be mistaken for a label separator.
        labels.append(message[offset + 1 : offset + 1 + length].replace(b".", b"\\."))
        offset += length + 1
    kind, qclass = _TYPE_AND_CLASS.unpack_from(message, offset + 1)
    offset += 1 + _TYPE_AND_CLASS.size
    edns_bytes = version = 0
    # A signature may follow or replace the OPT record; that is left to the upstream server.
    if additional and message[offset] == 0:
        record, size, ttl, length = _RECORD.unpack_from(message, offset + 1)
        if offset + _OWN_OPT_BYTES + length > len(message):
            raise ValueError("truncated record")
        if record == _OPT:
            edns_bytes, version = max(size, PLAIN_BYTES), ttl >> 16 & 0xFF
    question = Question(b".".join(labels).lower(), kind, qclass == INTERNET, message[:offset], edns_bytes)
    if version:
        raise Unanswerable(answer(question, BADVERS))
    return question


def max_values(question: Question, value_bytes: int, limit_bytes: int) -> int:
    """Return how many values of this length fit into an answer."""
    free = limit_bytes - len(question.head) - (_OWN_OPT_BYTES if question.edns_bytes else 0)
    return free // (len(_QNAME_POINTER) + _RECORD.size + value_bytes)


def answer(
    question: Question, code: int = NOERROR, kind: int = A, values: Sequence[bytes] = (), *, is_truncated: bool = False
) -> bytes:
    """Return an answer with records of one kind. The question is repeated as it was spelled: clients compare it."""
    head = question.head
    flags = _IS_ANSWER | _RECURSION_AVAILABLE | head[2] << 8 & _RECURSION_DESIRED | code & 0xF
    if is_truncated:
        flags |= _TRUNCATED
    if code in (NOERROR, NXDOMAIN):
        flags |= _AUTHORITATIVE
    parts = [_HEADER.pack(head[:2], flags, 1, len(values), 0, bool(question.edns_bytes)), head[_HEADER.size :]]
    for value in values:
        parts += (_QNAME_POINTER, _RECORD.pack(kind, INTERNET, TTL_SECONDS, len(value)), value)
    if question.edns_bytes:
        parts += (b"\0", _RECORD.pack(_OPT, DATAGRAM_BYTES, code >> 4 << 24, 0))
    return b"".join(parts)


def encoded_name(name: bytes) -> bytes:
    """Return a name in wire format, or empty bytes if it is invalid."""
    labels = name.split(b".")
    if len(name) + 2 > _NAME_BYTES or not all(0 < len(label) <= _LABEL_BYTES for label in labels):
        return b""
    return b"".join(bytes([len(label)]) + label for label in labels) + b"\0"


def code_of(reply: bytes) -> int:
    return reply[3] & 0xF


def is_reply_to(question: Question, id: bytes, reply: bytes) -> bool:
    """Whether `reply` answers the question that was sent with this id. A refusal need not repeat the question."""
    if len(reply) < _HEADER.size:
        return False
    replied_id, flags, questions, *_ = _HEADER.unpack_from(reply)
    if replied_id != id or not flags & _IS_ANSWER:
        return False
    if not questions:
        return code_of(reply) not in (NOERROR, NXDOMAIN)
    queried, repeated = question.head[_HEADER.size :], reply[_HEADER.size : len(question.head)]
    return queried[:-4].lower() == repeated[:-4].lower() and queried[-4:] == repeated[-4:]


def relayed_reply(question: Question, reply: bytes, limit_bytes: int) -> bytes:
    """Return an upstream reply under the client's id, or a truncated one (retry over TCP) if it is too long."""
    if len(reply) > limit_bytes:
        return answer(question, code_of(reply), is_truncated=True)
    return question.head[:2] + reply[2:]
