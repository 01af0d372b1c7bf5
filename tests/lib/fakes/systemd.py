"""A fake D-Bus with systemd's scope API. It responds as the real one does (tests/vm), but moves no process."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import jeepney

_MANAGER = jeepney.DBusAddress("/org/freedesktop/systemd1", interface="org.freedesktop.systemd1.Manager")
_JOB = "/org/freedesktop/systemd1/job/77"


class FakeSystemd:
    """`scopes` are the existing scopes, with their properties. A scope that is to fail does so with `result`; with
    None, no result is ever signalled.
    """

    def __init__(self, path: Path) -> None:
        self.scopes: dict[str, dict[str, Any]] = {}
        self.result: str | None = "done"
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()

    def serve(self) -> None:
        """Answer one caller after the other until closed."""
        while True:
            try:
                caller, _ = self._listener.accept()
            except OSError:
                return
            with caller:
                self._serve_connection(caller)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _serve_connection(self, caller: socket.socket) -> None:
        words = b""
        while not words.endswith(b"DATA\r\n"):
            words += caller.recv(1)
        caller.sendall(b"DATA\r\nOK 1234\r\n")
        while not words.endswith(b"BEGIN\r\n"):
            words += caller.recv(1)
        parser, serial = jeepney.Parser(), 0
        while data := caller.recv(1 << 16):
            parser.add_data(data)
            while (call := parser.get_next_message()) is not None:
                for answer in self._answer(call):
                    serial += 1
                    caller.sendall(answer.serialise(serial))

    def _answer(self, call: Any) -> Iterator[Any]:
        member, body = call.header.fields[jeepney.HeaderFields.member], call.body
        if member == "StartTransientUnit" and body[0] in self.scopes:
            yield self._refusal(call, "UnitExists", f"Unit {body[0]} already exists.")
        elif member == "StartTransientUnit":
            self.scopes[body[0]] = {name: value for name, (_, value) in body[2]}
            yield jeepney.new_method_return(call, "o", (_JOB,))
            yield jeepney.new_signal(_MANAGER, "JobRemoved", "uoss", (76, _JOB[:-1] + "6", "other.service", "failed"))
            if self.result is not None:
                yield jeepney.new_signal(_MANAGER, "JobRemoved", "uoss", (77, _JOB, body[0], self.result))
        elif member == "SetUnitProperties" and body[0] not in self.scopes:
            yield self._refusal(call, "NoSuchUnit", f"Unit {body[0]} not loaded.")
        elif member == "SetUnitProperties":
            self.scopes[body[0]].update((name, value) for name, (_, value) in body[2])
            yield jeepney.new_method_return(call)
        elif member == "StopUnit" and self.scopes.pop(body[0], None) is None:
            yield self._refusal(call, "NoSuchUnit", f"Unit {body[0]} not loaded.")
        elif member == "Get":
            yield jeepney.new_method_return(call, "v", (("s", "/user.slice/user-1000.slice/user@1000.service"),))
        else:
            yield jeepney.new_method_return(call)

    @staticmethod
    def _refusal(call: Any, name: str, text: str) -> Any:
        return jeepney.new_error(call, f"org.freedesktop.systemd1.{name}", "s", (text,))


@contextmanager
def fake_systemd(path: Path) -> Iterator[FakeSystemd]:
    systemd = FakeSystemd(path)
    thread = threading.Thread(target=systemd.serve)
    thread.start()
    try:
        yield systemd
    finally:
        systemd.close()
        thread.join()
