"""Two hosts `a` and `b` with the methods of `host.Host` and their faults: in the model, with the fake, and for real."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from lib.drbd_contract.guest import Guest
from lib.drbd_contract.host import BLOCK_BYTES, MINOR, Host
from lib.fakes.drbd import DrbdModel
from lib.fakes.drbd_client import FakeDrbd, call

from pyswarm.deploy.lab.switch import Switch


class Bed:
    a: Any
    b: Any
    pause_seconds = 0.0
    timeout_seconds = 10.0

    def cut(self) -> None:
        raise NotImplementedError

    def heal(self) -> None:
        raise NotImplementedError

    def lose_power(self, host: Any) -> None:
        """The host is up again by its next call, without a resource."""
        raise NotImplementedError

    def pause(self) -> None:
        """Give time to what must not happen, and for several attempts to connect."""
        time.sleep(self.pause_seconds)

    def until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + self.timeout_seconds
        while not condition():
            assert time.monotonic() < deadline, f"a: {self.a.state()}, b: {self.b.state()}"
            time.sleep(self.pause_seconds / 20)


class ModelBed(Bed):
    def __init__(self) -> None:
        self.model = DrbdModel(BLOCK_BYTES)
        self.a, self.b = _ModelHost(self.model, "a", "b"), _ModelHost(self.model, "b", "a")

    def cut(self) -> None:
        self.model.cut("a", "b")

    def heal(self) -> None:
        self.model.heal("a", "b")

    def lose_power(self, host: Any) -> None:
        self.model.lose_power(host.name)

    def pause(self) -> None:
        self.model.settle()

    def until(self, condition: Callable[[], object]) -> None:
        while not condition():
            step = next(self.model.possible_steps(), None)
            assert step is not None, f"a: {self.a.state()}, b: {self.b.state()}"
            self.model.take(step)


class _ModelHost:
    def __init__(self, model: DrbdModel, name: str, peer: str) -> None:
        self._model, self.name, self._peer = model, name, peer

    def __getattr__(self, method: str) -> Any:
        return partial(getattr(self._model, method), self.name)

    def create(self, size_bytes: int) -> None:
        self._model.erase(self.name)
        self._model.create_metadata(self.name, size_bytes)

    def connect(self, discard: bool = False) -> None:
        self._model.connect(self.name, self._peer, discard=discard)

    def disconnect_by_agreement(self) -> None:
        self._model.disconnect(self.name, force=False)

    def outcome(self, value: int) -> bool | None:
        outcomes = {
            write.value: write in self._model.acknowledged for write in self._model.acknowledged + self._model.failed
        }
        return outcomes.get(value)

    def stored(self, block: int) -> object:
        return self._model.read(self.name, block) or 0

    def received_bytes(self) -> int:
        return self._model.copied_blocks * BLOCK_BYTES


class FakeBed(Bed):
    """For a server that notices a lost peer after 0.1 s."""

    pause_seconds = 0.2

    def __init__(self, server: Path, directory: Path) -> None:
        self._server = server
        # The hosts' names are those of the test, since one server serves all tests.
        self.a, self.b = (_FakeHost(name, directory / name, server, f"{directory.name}-{name}") for name in "ab")

    def cut(self) -> None:
        call(self._server, "cut", host=self.a.machine, other=self.b.machine)

    def heal(self) -> None:
        call(self._server, "heal", host=self.a.machine, other=self.b.machine)

    def lose_power(self, host: Any) -> None:
        call(self._server, "lose_power", host=host.machine)
        host.finish()


class _FakeHost(Host):
    def __init__(self, name: str, directory: Path, server: Path, machine: str) -> None:
        directory.mkdir()
        super().__init__(name, directory, FakeDrbd(directory, "contract", MINOR, server=server, host=machine))
        self.machine, self._call = machine, partial(call, server, host=machine)

    def disconnect_by_agreement(self) -> None:
        self._call("disconnect", resource="contract", force=False)

    def fail_disk(self) -> None:
        self._call("fail_disk")

    def repair_disk(self) -> None:
        self._call("repair_disk")

    def received_bytes(self) -> Any:
        return self._call("received_bytes")


class GuestBed(Bed):
    pause_seconds = 4.0
    timeout_seconds = 60.0

    def __init__(self, directory: Path, switch: Switch) -> None:
        self._switch = switch
        self.a, self.b = (Guest(name, directory / name, switch) for name in "ab")

    def cut(self) -> None:
        self._switch.isolate("a")

    def heal(self) -> None:
        self._switch.rejoin("a")

    def lose_power(self, host: Any) -> None:
        host.kill()
