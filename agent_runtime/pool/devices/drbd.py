"""Drive one resource of the kernel's DRBD 8.4 with `drbdsetup` and `drbdmeta`. Blocking; raises SwarmError.

It decides nothing: steps.py picks the calls. The caller makes one call at a time for each resource.
"""

import os
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyswarm.agent_runtime.kernel.files import btrfs, loop_device
from pyswarm.agent_runtime.kernel.short_programs import capture_program
from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk, DrbdState
from pyswarm.common.atomic_file import Sync, open_atomic
from pyswarm.common.node.probes.drbd_support import RESOURCE_PREFIX, foreign_resources
from pyswarm.common.stored_paths import path_exists
from pyswarm.common.values.system_packages import DRBD_MODULE_ADVICE, install_advice
from pyswarm.proto.errors import FailedPrecondition

_PROC_FILE = Path("/proc/drbd")
_HANDLER_PARAMETER = Path("/sys/module/drbd/parameters/usermode_helper")
_HANDLER_LINK = Path("/run/pyswarm-drbd-handler")
"""The parameter holds only 79 characters. A link in /run works although /run is mounted with noexec."""
_HANDLER = """#!/bin/sh
# Run by the kernel's DRBD. For fence-peer, 4 means "the peer is outdated", and 1 leaves I/O suspended.
[ "$1" = fence-peer ] || exit 0
rm {directory}/"$2.alone" 2>/dev/null && exit 4
exit 1
"""
_DISK_OPTIONS = (
    # No --disk-timeout: a read that completes after it corrupts memory. The managers fail over from a hung disk.
    *("--fencing=resource-and-stonith", "--on-io-error=detach", "--disk-flushes=yes", "--md-flushes=yes"),
    # Resynchronize at up to 500 MB/s, and at 20 MB/s while the application uses the disk.
    *("--resync-rate=100M", "--c-plan-ahead=10", "--c-fill-target=4M", "--c-max-rate=500M", "--c-min-rate=20M"),
)
_NET_OPTIONS = (
    *("--protocol=C", "--csums-alg=sha256", "--max-buffers=8000"),
    # A peer is lost after 1 s of silence and 2 s without an answer to a ping, which does not wait for its disk.
    *("--ping-int=1", "--ping-timeout=20", "--connect-int=1", "--socket-check-timeout=2"),
    # A peer that answers pings has 3 times 6 s for a write.
    *("--timeout=60", "--ko-count=3"),
)
_TIMEOUT_SECONDS = 60
_MIB = 1 << 20
_DATA_BYTES_PER_BITMAP_BYTE = 8 * 4096
_TRANSIENT_DISKS = {"Failed": Disk.DISKLESS, "Attaching": Disk.UNKNOWN, "Negotiating": Disk.UNKNOWN}


class Drbd:
    def __init__(self, directory: Path, name: str, minor: int) -> None:
        """`directory` holds the fence handler and the marker files of all resources."""
        self.path = f"/dev/drbd{minor}"
        self._directory = directory.absolute()
        self._resource = RESOURCE_PREFIX + name
        self._minor = str(minor)
        self._marker = self._directory / f"{self._resource}.alone"

    def state(self) -> DrbdState | None:
        """Return None if the resource does not exist."""
        with self._explained("read the state of"):
            self._marker.unlink(missing_ok=True)  # left by a promotion that crashed
            if not path_exists(_PROC_FILE):  # drbdsetup would load the module
                return None
            events = _run("drbdsetup", "events2", self._resource, "--now", "--statistics")
            size_file = Path(f"/sys/block/drbd{self._minor}/size")
            return parse_state(events, size_bytes=int(size_file.read_text()) * 512 if path_exists(size_file) else 0)

    def create_metadata(self, metadata: Path, data_bytes: int) -> None:
        """Create or replace the file. The disk is then Inconsistent."""
        temporary = metadata.absolute().with_name(f"{metadata.name}.new")
        with self._explained("create"), open_atomic(metadata, sync=Sync.FULL, mode=0o600, temporary=temporary) as file:
            if btrfs.is_btrfs(metadata.parent):
                btrfs.disable_copy_on_write(file.fileno())  # or overwrites would need new space
            os.posix_fallocate(file.fileno(), 0, _metadata_bytes(data_bytes))
            _run("drbdmeta", "--force", "-", "v08", str(temporary), "flex-external", "create-md")

    def attach(self, data: Path, metadata: Path) -> None:
        """Create the resource. After a failure it may exist as Diskless, and needs `down`."""
        with self._explained("attach"):
            _load_module()
            self._install_handler()
            with loop_device.attached(data) as data_device, loop_device.attached(metadata) as metadata_device:
                _run("drbdsetup", "new-resource", self._resource)
                _run("drbdsetup", "new-minor", self._resource, self._minor, "0")
                # After a crash, this marks the recently written extents as out of sync.
                _run("drbdmeta", "-", "v08", metadata_device, "flex-external", "apply-al")
                _run("drbdsetup", "attach", self._minor, data_device, metadata_device, "flexible", *_DISK_OPTIONS)

    def connect(self, *, own_address: str, peer_address: str, port: int, discard: bool) -> None:
        """Start connecting. With `discard`, this side loses if the two have diverged."""
        endpoints = (f"ipv4:{own_address}:{port}", f"ipv4:{peer_address}:{port}")
        discard_option = f"--discard-my-data={'yes' if discard else 'no'}"
        _run("drbdsetup", "connect", self._resource, *endpoints, *_NET_OPTIONS, discard_option)

    def disconnect(self) -> None:
        """Become StandAlone. Without --force, a primary peer would continue alone without permission."""
        configuration = _run("drbdsetup", "show", self._resource)
        endpoints = dict(re.findall(r"_(this|remote)_host \{\s*address\s+ipv4 ([\d.:]+);", configuration))
        if "remote" in endpoints:
            _run("drbdsetup", "disconnect", f"ipv4:{endpoints['this']}", f"ipv4:{endpoints['remote']}", "--force=yes")

    def promote(self, *, is_alone: bool = False, is_new: bool = False) -> None:
        """`is_alone` declares an unreachable peer outdated. `is_new` declares an Inconsistent disk up to date."""
        with self._explained("promote"):
            try:
                if is_alone:
                    self._marker.touch()
                _run("drbdsetup", "primary", self._minor, f"--force={'yes' if is_new else 'no'}")
            finally:
                self._marker.unlink(missing_ok=True)

    def resume(self) -> None:
        """Resume suspended I/O. This acknowledges the waiting writes, which the peer does not have."""
        _run("drbdsetup", "resume-io", self._minor)

    def demote(self) -> None:
        """Fails while the device is open."""
        _run("drbdsetup", "secondary", self._minor)

    def extend(self, data: Path, metadata: Path) -> None:
        """Make the attached resource see that its data file has grown."""
        with self._explained("extend"):
            with metadata.open("r+b") as file:
                os.posix_fallocate(file.fileno(), 0, _metadata_bytes(data.stat().st_size))
                os.fsync(file)
            with loop_device.attached(metadata), loop_device.attached(data):
                pass  # finding a file's loop device updates its size

    def resize(self) -> None:
        """Grow the primary to the smaller disk, or to its own if it is alone. Fails during a resynchronization."""
        # The new space is zeros on both disks, and copying it would make the standby Inconsistent for a while.
        # The kernel accepts --assume-clean only with a peer.
        is_connected = (self.state() or DrbdState()).connection is Connection.CONNECTED
        option = "--assume-clean=yes" if is_connected else "--assume-peer-has-space=yes"
        _run("drbdsetup", "resize", self._minor, option)

    def down(self) -> None:
        """Remove the resource, if it exists. The standby of a connected primary marks itself Outdated."""
        if self.state() is not None:
            _run("drbdsetup", "down", self._resource)

    def _install_handler(self) -> None:
        if foreign := foreign_resources(_run("drbdsetup", "events2", "all", "--now")):
            raise FailedPrecondition(
                f"another program uses DRBD on this node (resource {foreign[0]}), and the kernel has one fence handler",
                remedy="Keep volumes with `standby: sync` on other nodes, or remove that resource.",
            )
        handler = self._directory / "handler"
        script = _HANDLER.format(directory=shlex.quote(str(self._directory)))
        temporary = self._directory / f"{self._resource}.handler"  # other resources may be attaching too
        with open_atomic(handler, sync=Sync.NONE, mode=0o700, temporary=temporary) as file:
            file.write(os.fsencode(script))
        if not os.access(handler, os.X_OK):
            raise FailedPrecondition(
                f"the kernel cannot run DRBD's fence handler {handler}",
                remedy="Mount that file system without the option noexec.",
            )
        link = _HANDLER_LINK.with_name(f"{self._resource}.handler")
        link.unlink(missing_ok=True)
        link.symlink_to(handler)
        link.rename(_HANDLER_LINK)
        _HANDLER_PARAMETER.write_text(str(_HANDLER_LINK))

    @contextmanager
    def _explained(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise FailedPrecondition(
                f"failed to {action} the DRBD resource {self._resource}: {error}",
                remedy=f"Check the disk of {self._directory} on that node, and its free space.",
            ) from error


def parse_state(events: str, *, size_bytes: int) -> DrbdState | None:
    """Parse the output of `drbdsetup events2 RESOURCE --now --statistics`, which is one consistent snapshot."""
    lines = re.findall(r"^exists (\S+) (.*)", events, re.M)
    fields = {(kind, key): value for kind, rest in lines for key, value in re.findall(r"(\S+?):(\S+)", rest)}
    if ("resource", "role") not in fields:
        return None
    if fields.get(("connection", "connection"), "StandAlone") == "StandAlone":
        connection = Connection.STANDALONE
    elif fields["connection", "connection"] == "Connected" and fields.get(("peer-device", "replication")) != "Off":
        connection = Connection.CONNECTED
    else:
        connection = Connection.CONNECTING  # "Connected" with replication "Off" is the handshake
    disk = fields.get(("device", "disk"), "Diskless")
    peer_disk = fields.get(("peer-device", "peer-disk"), "DUnknown")
    return DrbdState(
        is_primary=fields["resource", "role"] == "Primary",
        disk=_TRANSIENT_DISKS.get(disk) or Disk(disk),
        connection=connection,
        is_peer_primary=fields.get(("connection", "role")) == "Primary",
        peer_disk=_TRANSIENT_DISKS.get(peer_disk) or Disk(peer_disk),
        is_suspended=fields["resource", "suspended"] != "no",
        size_bytes=size_bytes,
        out_of_sync_bytes=int(fields.get(("peer-device", "out-of-sync"), 0)) * 1024,
    )


def _load_module() -> None:
    if not path_exists(_PROC_FILE):
        _run("modprobe", "drbd", remedy=DRBD_MODULE_ADVICE)
    if not (version := _PROC_FILE.read_text().partition("\n")[0]).startswith("version: 8.4."):
        raise FailedPrecondition(
            f"`standby: sync` needs the kernel's own DRBD 8.4, but this node has {version}",
            remedy="Remove the package drbd-dkms and reboot, or keep such volumes on other nodes.",
        )


def _metadata_bytes(data_bytes: int) -> int:
    """The bitmap, rounded up, and 1 MiB for the superblock and the activity log."""
    return (data_bytes // _DATA_BYTES_PER_BITMAP_BYTE // _MIB + 2) * _MIB


def _run(name: str, *arguments: str, remedy: str = "See `dmesg | grep drbd` on that node.") -> str:
    if (program := shutil.which(name)) is None:
        raise FailedPrecondition(
            f"`standby: sync` needs {name}, which is not installed on this node",
            remedy=f"Install it: {install_advice('drbd-utils', 'kmod')}.",
        )
    try:
        failure, output = capture_program(program, arguments, timeout_seconds=_TIMEOUT_SECONDS)
    except OSError as error:
        failure, output = str(error), ""
    if failure is not None:
        raise FailedPrecondition(f"`{name} {' '.join(arguments[:6])}` failed: {failure}", remedy=remedy)
    return output
