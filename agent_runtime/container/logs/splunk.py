"""The splunk log driver: events for Splunk's HTTP Event Collector, and the connection to it.

Events and requests are those of Docker's driver (moby daemon/logger/splunk). relay.py buffers and retries. The token
appears only in the Authorization header: it is redacted from any response text that goes into an error message.
"""

import asyncio
import gzip
import os
import socket
import ssl
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus

import h11
import msgspec

from pyswarm.agent_runtime.container.logs.format import Line
from pyswarm.agent_runtime.container.logs.relay import LinesRejectedError
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.specs.log_settings import SplunkSettings

ENDPOINT = "/services/collector/event/1.0"
REQUEST_SECONDS = 30.0
_MAX_RESPONSE_BYTES = 1024
_PERMANENT_ERRORS = (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)


def splunk_event(line: Line, settings: SplunkSettings, *, host: str, tag: str, attributes: Mapping[str, str]) -> bytes:
    """Return the event of one line; nothing for a blank line in the raw format, which the collector would reject."""
    text = line.data.decode(errors="replace")
    event: object
    if settings.format == "raw":
        if not text.strip():
            return b""
        event = " ".join([*filter(None, [tag]), *(f"{name}={value}" for name, value in attributes.items()), text])
    else:
        content = _json_or_text(text) if settings.format == "json" else text
        event = {"line": content, "source": line.stream, **_without_empty(tag=tag, attrs=attributes)}
    metadata = _without_empty(source=settings.source, sourcetype=settings.sourcetype, index=settings.index)
    return msgspec.json.encode({"event": event, "time": f"{line.timestamp:f}", "host": host, **metadata})


def _json_or_text(text: str) -> msgspec.Raw | str:
    try:
        return msgspec.json.decode(text.encode(), type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return text


def _without_empty(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value}


class SplunkSink:
    """The `relay.Sink` for an HTTP Event Collector. It keeps one connection alive between requests."""

    def __init__(self, settings: SplunkSettings, tag: str, attributes: Mapping[str, str]) -> None:
        self._settings = settings
        self._tag = tag
        self._attributes = attributes
        self._host = socket.gethostname()
        self._tls: ssl.SSLContext | None = None
        self._connection: _Connection | None = None

    async def open(self) -> None:
        if self._settings.uses_tls and self._tls is None:
            self._tls = await asyncio.to_thread(_tls_context, self._settings)
        if self._settings.verifies_connection:
            status, response = await self._request("OPTIONS", {}, b"")
            if status != HTTPStatus.OK:
                self.close()
                raise OSError(f"splunk: failed to verify connection to {self._settings.url} - {response}")

    async def send(self, lines: Sequence[Line]) -> None:
        settings = self._settings
        body = b"".join(
            splunk_event(line, settings, host=self._host, tag=self._tag, attributes=self._attributes) for line in lines
        )
        if not body:
            return
        headers = {"Authorization": f"Splunk {settings.token}"}
        if settings.has_index_acknowledgment:
            headers["X-Splunk-Request-Channel"] = str(uuid.uuid4())
        if settings.gzip_level is not None:
            headers["Content-Encoding"] = "gzip"
            body = await asyncio.to_thread(gzip.compress, body, settings.gzip_level, mtime=0)
        status, response = await self._request("POST", headers, body)
        if status != HTTPStatus.OK:
            error = LinesRejectedError if status in _PERMANENT_ERRORS else OSError
            raise error(f"splunk: failed to send events to {settings.url} - {response}")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def _request(self, method: str, headers: Mapping[str, str], body: bytes) -> tuple[int, str]:
        """Return the response's status, and its text for an error message. Raises OSError."""
        all_headers = {"Host": self._settings.authority, "Content-Length": str(len(body)), **headers}
        request = h11.Request(
            method=method, target=ENDPOINT, headers=[*all_headers.items(), ("Accept-Encoding", "identity")]
        )
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                status, content = await self._exchange(request, body)
        except (OSError, h11.ProtocolError) as error:
            self.close()
            raise OSError(f"cannot reach the Splunk collector at {self._settings.url}: {_reason(error)}") from None
        text = content.decode(errors="replace").replace(self._settings.token, "<token>")
        return status, f"{status} - {' '.join(text.split())}"

    async def _exchange(self, request: h11.Request, body: bytes) -> tuple[int, bytes]:
        if self._connection is not None and self._connection.is_reusable:
            # The collector may close an idle connection just as it is used again.
            with suppress(ConnectionError, h11.RemoteProtocolError):
                return await self._connection.exchange(request, body)
        self.close()
        settings = self._settings
        server_name = (settings.ca_name or settings.host) if settings.uses_tls else None
        streams = await asyncio.open_connection(
            settings.host, settings.port, ssl=self._tls, server_hostname=server_name
        )
        self._connection = _Connection(*streams)
        return await self._connection.exchange(request, body)


class _Connection:
    """One HTTP/1.1 connection. Unlike an aiohttp session, it can be closed without awaiting, as a sink must be."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.CLIENT)

    @property
    def is_reusable(self) -> bool:
        return self._http.our_state is h11.IDLE and not self._reader.at_eof() and not self._writer.is_closing()

    async def exchange(self, request: h11.Request, body: bytes) -> tuple[int, bytes]:
        """Return the response's status and the beginning of its body."""
        # Not `writelines`: on some Pythons since 3.12, an empty last part keeps the event loop busy.
        events = (request, h11.Data(body), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(part) or b"" for part in events))
        await self._writer.drain()
        status, content = 0, b""
        while len(content) < _MAX_RESPONSE_BYTES:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(16 * 1024))
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                content += event.data
            elif not isinstance(event, h11.InformationalResponse):
                break
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        return status, content

    def close(self) -> None:
        self._writer.transport.abort()


def _tls_context(settings: SplunkSettings) -> ssl.SSLContext:
    context = client_tls_context(loads_system_cas=not settings.ca_path)
    try:
        if settings.ca_path:
            context.load_verify_locations(settings.ca_path)
    except OSError as error:
        raise OSError(f"splunk-capath {settings.ca_path} is not a readable PEM file on this node: {error}") from error
    if settings.skips_tls_verification:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _reason(error: OSError | h11.ProtocolError) -> str:
    if isinstance(error, h11.ProtocolError):
        return "it sent no valid HTTP response; check the scheme and port of splunk-url"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{error.verify_message}; set splunk-capath and splunk-caname to match its certificate"
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, ConnectionError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or "it closed the connection"
