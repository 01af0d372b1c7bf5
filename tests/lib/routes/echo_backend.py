"""The program of the echo image: an HTTP server on port 8000 that answers each request with the request's own head.

`X-Backend` in the response is $NAME, `X-Task` the host name, and `X-Peer` the address that connected. A request to
upgrade opens a WebSocket that echoes frames of up to 125 bytes. Imports only what Debian's minimal Python has.
"""

import base64
import hashlib
import io
import os
import signal
import socket
import sys
import threading

PORT = 8000
_WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def main() -> None:
    # Exiting waits for the threads, so open connections are served until the stop grace period ends.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with socket.create_server(("", PORT), backlog=512) as listener:
        while True:
            connection, (peer, _) = listener.accept()
            threading.Thread(target=_serve, args=(connection, peer)).start()


def _serve(connection: socket.socket, peer: str) -> None:
    with connection, connection.makefile("rb") as reader:
        lines = list(iter(lambda: reader.readline().decode().strip(), ""))
        if not lines:
            return
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines[1:])}
        if key := headers.get("sec-websocket-key"):
            _echo_frames(connection, reader, key)
            return
        reader.read(int(headers.get("content-length", 0)))
        body = "".join(f"{line}\n" for line in lines).encode()
        identity = (f"X-Backend: {os.environ.get('NAME', '')}", f"X-Task: {socket.gethostname()}", f"X-Peer: {peer}")
        framing = ("Connection: close", "Content-Type: text/plain", f"Content-Length: {len(body)}")
        connection.sendall(_head("200 OK", *identity, *framing) + body)


def _echo_frames(connection: socket.socket, reader: io.BufferedReader, key: str) -> None:
    accept = base64.b64encode(hashlib.sha1((key + _WEBSOCKET_GUID).encode()).digest()).decode()
    headers = ("Upgrade: websocket", "Connection: Upgrade", f"Sec-WebSocket-Accept: {accept}")
    connection.sendall(_head("101 Switching Protocols", *headers))
    while header := reader.read(6):
        length, mask = header[1] & 0x7F, header[2:]
        payload = bytes(byte ^ mask[index % 4] for index, byte in enumerate(reader.read(length)))
        connection.sendall(bytes([header[0], length]) + payload)


def _head(status: str, *headers: str) -> bytes:
    return "\r\n".join((f"HTTP/1.1 {status}", *headers, "", "")).encode()


if __name__ == "__main__":
    main()
