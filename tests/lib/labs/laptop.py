"""A machine that is no node, outside a lab's hosts, and a real sshd on one of those hosts."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.agent_runtime.kernel import numbers, syscalls
from pyswarm.deploy.lab.lab import Lab

_SERVER_CONFIG = """\
HostKey {folder}/host
AuthorizedKeysFile {folder}/key.pub
StrictModes no
PidFile none
PasswordAuthentication no
KbdInteractiveAuthentication no
KexAlgorithms curve25519-sha256
SetEnv PATH={PATH} PYSWARM_ROOT={PYSWARM_ROOT}
"""
_CLIENT_CONFIG = """\
Host {name}
  HostName {address}
Host *
  IdentityFile {folder}/key
  IdentitiesOnly yes
  IdentityAgent none
  UserKnownHostsFile {folder}/known_hosts
  GlobalKnownHostsFile /dev/null
"""
_SERVE = 'mount -t tmpfs tmpfs /run && mkdir /run/sshd && exec /usr/sbin/sshd -D -e -f "$0"'


class Laptop:
    """Runs commands in the namespace of the lab's switch, with `home` as the home directory."""

    def __init__(self, lab: Lab, home: Path) -> None:
        self._lab = lab
        self.home = home
        (home / "bin").mkdir(parents=True)
        path = f"{home}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.environment = {"HOME": str(home), "PATH": path, "LANG": "C.UTF-8"}

    def run(self, *words: str, input: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        command, environment = self._lab.switch.command(*words), self.environment | variables
        return subprocess.run(
            command, env=environment, input=input, capture_output=True, text=True, timeout=90, check=False
        )

    def popen(self, *words: str) -> subprocess.Popen[str]:
        command = self._lab.switch.command(*words)
        return subprocess.Popen(
            command, env=self.environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )

    def ok(self, *words: str, input: str = "", **variables: str) -> str:
        done = self.run("pyswarm", *words, input=input, **variables)
        assert done.returncode == 0, done
        return done.stdout

    def fails(self, *words: str, input: str = "", **variables: str) -> str:
        done = self.run("pyswarm", *words, input=input, **variables)
        assert done.returncode == 1, done
        assert "Traceback" not in done.stderr
        return done.stderr


@contextmanager
def in_laptops_network(lab: Lab) -> Iterator[None]:
    """Put this thread, and the processes that it starts, such as a browser, into the namespace of the lab's switch."""
    assert lab.switch.process is not None
    with (
        open("/proc/thread-self/ns/net", "rb") as outside,
        open(f"/proc/{lab.switch.process.pid}/ns/net", "rb") as inside,
    ):
        syscalls.syscall("setns", inside.fileno(), numbers.CLONE_NEWNET)
        try:
            yield
        finally:
            syscalls.syscall("setns", outside.fileno(), numbers.CLONE_NEWNET)


@contextmanager
def sshd_on(lab: Lab, name: str, laptop: Laptop) -> Iterator[None]:
    """Let the laptop log in as `ssh://root@NAME`."""
    host, folder = lab.host(name), laptop.home / f"ssh-{name}"
    folder.mkdir()
    for key in ("key", "host"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / key], check=True)
    (folder / "known_hosts").write_text(f"{host.address} {(folder / 'host.pub').read_text()}")
    (folder / "sshd_config").write_text(_SERVER_CONFIG.format(folder=folder, **host.environment()))
    (folder / "config").write_text(_CLIENT_CONFIG.format(folder=folder, name=name, address=host.address))
    # ssh finds its configuration by the password database, not by HOME.
    (laptop.home / "bin/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {folder}/config "$@"\n')
    (laptop.home / "bin/ssh").chmod(0o755)
    serve = ("unshare", "--mount", "--pid", "--kill-child", "sh", "-c", _SERVE, str(folder / "sshd_config"))
    with host.popen(*serve) as entered:
        assert entered.stderr is not None
        first_line = entered.stderr.readline()
        try:
            assert "Server listening" in first_line
            yield
        finally:
            # nsenter has forked `unshare`, and the kernel ends sshd and its sessions with that.
            for pid in Path(f"/proc/{entered.pid}/task/{entered.pid}/children").read_text().split():
                os.kill(int(pid), 9)
            entered.communicate(timeout=TIMEOUT_SECONDS)
