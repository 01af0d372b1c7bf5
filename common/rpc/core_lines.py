"""Parse gRPC core's standard error output to find failed TLS handshakes.

With the tracer `handshaker` on, the core logs every step of every handshake. One of these records has both the reason
for a failure and the peer. Routine records are dropped, and unknown ones pass through unchanged. The format is internal
to gRPC; if it changes, the records pass through too, so nothing is lost.
"""

import re
from itertools import pairwise
from typing import Final
from urllib.parse import unquote

from msgspec import Struct

from pyswarm.common.rpc.tls_reasons import Reason, tls_reason

TRACER: Final = "handshaker"

_HEAD = re.compile(r"^[IWEF]\d{4} \d\d:\d\d:\d\d\.\d+ +\d+ [\w.]+:\d+\] ", re.MULTILINE)
_FAILED = re.compile(
    r"CallNextHandshakerLocked: error=(?!OK )(?P<report>.*?) shutdown=\w+ index=\d+, args=\{(?P<args>.*)", re.DOTALL
)
_PEER = re.compile(r"grpc\.internal\.endpoint_peer_address=([^,}\s]+)")
_OPENSSL = re.compile(r"OPENSSL_internal:([^\n]*?)(?:: OK)?$", re.MULTILINE)
_ROUTINE = ("handshake_manager 0x", "handshake manager 0x", "CallNextHandshakerLocked: error=OK ", "gRPC Tracers: ")


_TLS_LAYER = "Handshake failed with error "

PENDING_REASONS_MAX: Final = 8
"""How many TLS layer records are held back when several handshakes fail at once."""


class HandshakeFailure(Struct, frozen=True):
    """`is_server` is true if the peer connected to us. `detail` is the relevant part of the core's own message."""

    peer: str
    is_server: bool
    reason: Reason
    detail: str


class CoreLogParser:
    """An incremental parser: takes the stream in chunks and returns its records."""

    def __init__(self) -> None:
        self._unfinished = ""
        self._pending: list[tuple[str, str]] = []

    def feed(self, chunk: str) -> list[HandshakeFailure | str]:
        """Return the failures and the unknown records of a chunk, in order."""
        text = self._unfinished + chunk
        complete, newline, self._unfinished = text.rpartition("\n")
        return [item for record in _records(complete + newline) for item in self._classify(record)]

    def finish(self) -> list[HandshakeFailure | str]:
        """Return what was still held back at the end of the stream."""
        records, self._pending = [record for _, record in self._pending], []
        rest, self._unfinished = self._unfinished, ""
        return [*records, *([rest] if rest else [])]

    def _classify(self, record: str) -> list[HandshakeFailure | str]:
        head = _HEAD.match(record)
        if head is None:
            return [record]
        body = record[head.end() :]
        failure = _failure_in(body)
        if failure is not None:
            matching = next((entry for entry in self._pending if entry[0] in body), None)
            if matching is not None:
                self._pending.remove(matching)
            return [failure]
        if body.startswith(_TLS_LAYER):
            return self._hold(body.removeprefix(_TLS_LAYER).strip(), record)
        return [] if body.startswith(_ROUTINE) else [record]

    def _hold(self, error: str, record: str) -> list[HandshakeFailure | str]:
        """Hold back a TLS layer record, which has no peer. A record with both reason and peer usually follows."""
        self._pending.append((error, record))
        return [self._pending.pop(0)[1]] if len(self._pending) > PENDING_REASONS_MAX else []


def _records(text: str) -> list[str]:
    """Split text into records, which may span several lines."""
    starts = [match.start() for match in _HEAD.finditer(text)]
    bounds = [0, *[start for start in starts if start], len(text)]
    return [text[begin:end] for begin, end in pairwise(bounds) if text[begin:end]]


def _failure_in(body: str) -> HandshakeFailure | None:
    match = _FAILED.match(body)
    if match is None:
        return None
    report, args = match["report"], match["args"]
    peer = _PEER.search(args)
    openssl = _OPENSSL.search(report)
    detail = openssl[1] if openssl else report.partition("\n")[0]
    return HandshakeFailure(
        peer=_address(peer[1]) if peer else "unknown",
        is_server="grpc.internal.server_credentials=" in args,
        reason=tls_reason("handshake " + report) or Reason("the TLS handshake failed"),
        detail=detail.removesuffix(": OK").removesuffix(": Invalid certificate verification context"),
    )


def _address(uri: str) -> str:
    """Convert `ipv4:10.0.0.1:2377` or `ipv6:%5B::1%5D:2377` to plain HOST:PORT."""
    return unquote(uri.partition(":")[2] or uri)
