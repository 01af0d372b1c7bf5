"""The init process of a lab host: a minimal stand-in for systemd.

Run as `python init.py NAME ROOT HOSTS_FILE [ETC]` inside fresh pid, mount, network, uts and ipc namespaces. It sets the
hostname, mounts the files in ETC over /etc, a private /etc/hosts and a volatile /run/pyswarm, keeps `pyswarmd` running
and reaps orphans. It imports only the standard library, so that it does not depend on the rest of pyswarm.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

RESTART_SECONDS = 1.0
"""Pause before pyswarmd is started again, as `RestartSec=` in its systemd unit."""


def _prepare(name: str, root: Path, hosts_file: Path) -> None:
    socket.sethostname(name)
    run = root / "run/pyswarm"
    run.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755,size=64m", "pyswarm-run", str(run)], check=True)
    for flag in run.parent.glob("reboot-required*"):
        flag.unlink()
    subprocess.run(["mount", "--bind", str(hosts_file), "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # A new network namespace inherits this setting, but a host should boot with IP forwarding off.
    Path("/proc/sys/net/ipv4/ip_forward").write_text("0")


def _spawn_supervisor(root: Path) -> subprocess.Popen[bytes]:
    log = root / "var/log/pyswarm/pyswarmd.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("ab") as output:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "pyswarm.worker.node", "--root", str(root)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def _shut_down(root: Path, supervisor: subprocess.Popen[bytes]) -> None:
    """Stop the containers and then pyswarmd, as the systemd units do."""
    runtime = [sys.executable, "-P", "-m", "pyswarm.agent_runtime.main", "--root", str(root)]
    with suppress(subprocess.TimeoutExpired):
        subprocess.run([*runtime, "--end-containers", "60"], timeout=90, check=False)
    supervisor.terminate()
    with suppress(subprocess.TimeoutExpired):
        supervisor.wait(30)


def main(arguments: list[str]) -> None:
    """Run until killed. SIGTERM powers the host off: all of its processes die with this one. SIGUSR1 reboots it."""
    name, root, hosts_file = arguments[0], Path(arguments[1]), Path(arguments[2])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    if len(arguments) > 3:
        # Not a bind mount for each file: the kernel removes that when the machine replaces the file, as DHCP does.
        subprocess.run(["mount", "-t", "overlay", "-o", f"ro,lowerdir={arguments[3]}:/etc", "etc", "/etc"], check=True)
    _prepare(name, root, hosts_file)
    supervisor = _spawn_supervisor(root)
    print("ready", flush=True)
    reboot_pipe = os.dup(1)

    def reboot(*_: object) -> None:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        _shut_down(root, supervisor)
        os.write(reboot_pipe, b"reboot\n")
        sys.exit(0)

    signal.signal(signal.SIGUSR1, reboot)
    # The parent has waited for that line, and reads no more.
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in (0, 1, 2):
        os.dup2(null, descriptor)
    while True:
        pid, _status = os.wait()
        if pid == supervisor.pid:
            time.sleep(RESTART_SECONDS)
            supervisor = _spawn_supervisor(root)


if __name__ == "__main__":
    main(sys.argv[1:])
