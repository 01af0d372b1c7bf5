"""Carry the hosts' connections out of the lab: the switch routes them to slirp4netns, which opens ordinary sockets."""

import os
import select
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from pyswarm.deploy.lab.process import ProcessHandle, start_daemon
from pyswarm.deploy.lab.topology import GATEWAY, LAB_RANGE
from pyswarm.deploy.lab.uplink.lab_network import run_in_network
from pyswarm.worker.kernel import nft

_TAP: Final = "uplink"
_SUBNET: Final = "10.78.0.0/24"
_RESOLVER: Final = "10.78.0.3"
"""slirp4netns passes queries for its third address to the machine's first DNS server, even to one on loopback."""
_CLOSED: Final = f"{LAB_RANGE}, 0.0.0.0/8, 127.0.0.0/8, 169.254.0.0/16, 224.0.0.0/3, 168.63.129.16, 100.100.100.200"
"""The last two are the clouds' metadata services that are not link-local."""
_READY_SECONDS: Final = 20.0

_RULES: Final = f"""
table ip uplink
delete table ip uplink
table ip uplink {{
  chain prerouting {{
    type nat hook prerouting priority dstnat
    ip daddr {GATEWAY} meta l4proto {{ tcp, udp }} th dport 53 dnat to {_RESOLVER}
  }}
  chain forward {{
    type filter hook forward priority filter
    ct status dnat accept
    oifname "{_TAP}" ip daddr {{ {_CLOSED} }} reject with icmp type net-unreachable
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat
    oifname "{_TAP}" masquerade
  }}
}}
"""


def missing_for_outbound() -> str:
    """Return what the machine lacks for `outbound_network`, with the remedy; or ""."""
    if not shutil.which("slirp4netns"):
        return "slirp4netns is not installed. Install that package"
    try:
        os.close(os.open("/dev/net/tun", os.O_RDWR))
    except OSError as error:
        return (
            f"/dev/net/tun cannot be opened ({error.strerror}). Load the module tun, or give the container that device"
        )
    return ""


@contextmanager
def outbound_network(switch: ProcessHandle) -> Iterator["subprocess.Popen[bytes]"]:
    """Yield slirp4netns once it is ready or has failed. It exits with the block, or with this process."""
    run_in_network(switch, _become_router)
    command = [
        "slirp4netns", "--configure", f"--cidr={_SUBNET}", "--disable-host-loopback", "--enable-sandbox",
        "--enable-seccomp", "--exit-fd=0",
    ]  # fmt: skip
    ready, ready_writer = os.pipe()
    command += [f"--ready-fd={ready_writer}", str(switch.pid), _TAP]
    with start_daemon(command, stdin=subprocess.PIPE, pass_fds=[ready_writer]) as slirp:
        os.close(ready_writer)
        if not (select.select([ready], [], [], _READY_SECONDS)[0] and os.read(ready, 1)):
            slirp.kill()
            slirp.wait()
        os.close(ready)
        yield slirp


def _become_router() -> None:
    nft.run_once(_RULES)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
