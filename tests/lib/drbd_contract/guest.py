"""A user-mode Linux guest with real DRBD, on this machine's file tree. It runs host.py, and is called on its console.

Its page cache stands for a disk's volatile cache: what it has not flushed is lost when it is killed.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from lib.drbd_contract.host import ADDRESSES, RESPONSE
from lib.vm.uml_kernel import MODULES, registers_library

from pyswarm.agent_runtime.pool.devices.drbd_state import DrbdState
from pyswarm.deploy.lab.switch import BRIDGE, Switch
from pyswarm.proto.errors import FailedPrecondition

_INIT = """#!/bin/sh
export PATH=/dev/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONDONTWRITEBYTECODE=1 PYTHONPATH={tests}
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t tmpfs -o noexec tmpfs /run
mkdir -p /run/lock /run/root/lib /dev/bin; mount -t tmpfs tmpfs /dev/bin; ln -s {modules} /run/root/lib/modules
printf '#!/bin/sh\\nexec /sbin/modprobe -d /run/root "$@"\\n' > /dev/bin/modprobe; chmod 755 /dev/bin/modprobe
modprobe loop
ip address add {address}/24 dev eth0; ip link set eth0 up
stty raw -echo
echo ready
{python} -m lib.drbd_contract.host {name} {directory}
/bin/busybox poweroff -f
"""


class Guest:
    """Has the methods of `host.Host`."""

    def __init__(self, name: str, scratch: Path, switch: Switch) -> None:
        self._name, self._scratch, self._switch = name, scratch, switch
        self._kernel: subprocess.Popen[str] | None = None
        self.directory = scratch / ("a directory with a name that is too long for the parameter " + "x" * 30)
        self.directory.mkdir(parents=True)
        self._library = registers_library(scratch)
        values = {"tests": Path(__file__).parents[2], "modules": MODULES, "python": sys.executable}
        values |= {"address": ADDRESSES[name], "name": name, "directory": self.directory}
        (scratch / "init").write_text(_INIT.format_map({key: shlex.quote(str(each)) for key, each in values.items()}))
        (scratch / "init").chmod(0o755)
        switch.ip("tuntap", "add", f"port-{name}", "mode", "tap")
        switch.ip("link", "set", f"port-{name}", "master", BRIDGE, "up")

    def __getattr__(self, method: str) -> Any:
        return partial(self._call, method)

    def state(self) -> DrbdState | None:
        return msgspec.convert(self._call("state"), DrbdState | None)

    def kill(self) -> None:
        if self._kernel is not None:
            os.killpg(self._kernel.pid, signal.SIGKILL)
            self._kernel.communicate()
            self._kernel = None

    def _boot(self) -> subprocess.Popen[str]:
        scratch = self._scratch
        command = self._switch.command(
            "linux.uml", "rootfstype=hostfs", "rootflags=/", "rw", "mem=384M", f"init={scratch}/init", "con=null",
            "con0=fd:0,fd:1", "loglevel=1", f"uml_dir={scratch}",
            f"eth0=tuntap,port-{self._name},02:00:00:00:00:0{self._name}",
        )  # fmt: skip
        environment = {"PATH": os.environ["PATH"], "HOME": str(scratch), "TMPDIR": str(scratch)}
        self._kernel = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, bufsize=1,
            env=environment | {"LD_PRELOAD": str(self._library)}, start_new_session=True, errors="replace",
        )  # fmt: skip
        self._read_until("ready")
        return self._kernel

    def _call(self, method: str, *arguments: Any, **keywords: Any) -> Any:
        """Boot the guest if it is off."""
        kernel = self._kernel or self._boot()
        assert kernel.stdin is not None
        kernel.stdin.write(json.dumps([method, arguments, keywords]) + "\n")
        response = json.loads(self._read_until(RESPONSE))
        if "refusal" in response:
            raise FailedPrecondition(response["refusal"])
        assert "error" not in response, response["error"]
        return response["result"]

    def _read_until(self, prefix: str) -> str:
        assert self._kernel is not None
        assert self._kernel.stdout is not None
        for line in self._kernel.stdout:
            if line.startswith(prefix):
                return line.removeprefix(prefix)
            print(f"{self._name}: {line}", end="")
        raise AssertionError(f"guest {self._name} has ended")
