"""Volumes on real NFS and SMB servers, which run on the loopback of a user-mode Linux that has clients for both.

Debian's servers are unpacked below build/, never installed: nothing listens on this machine. `network_volumes/` has
what runs on that kernel.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from lib.vm import uml

pytestmark = pytest.mark.vm

ROOT = Path(__file__).parents[2]
INSIDE = Path(__file__).with_name("network_volumes")
UNPACKED = ROOT / "build" / "file-servers"
PACKAGES = ("kmod", "nfs-kernel-server", "samba")


@pytest.fixture
def servers(tmp_path: Path) -> Path:
    """The files of those packages, and of what they need, that this machine does not have."""
    if not UNPACKED.exists():
        archives, staging = tmp_path / "archives", UNPACKED.with_suffix(".new")
        (archives / "partial").mkdir(parents=True)
        download = ["apt-get", "install", "-qq", "--download-only", "--no-install-recommends"]
        subprocess.run(
            [*download, "-o", f"Dir::Cache::archives={archives}", "-o", "Debug::NoLocking=1", *PACKAGES], check=True
        )
        staging.mkdir(parents=True, exist_ok=True)
        for package in archives.glob("*.deb"):
            subprocess.run(["dpkg-deb", "-x", package, staging], check=True)
        staging.rename(UNPACKED)
    return UNPACKED


async def test_volumes_are_mounted_from_real_servers(servers: Path, tmp_path: Path) -> None:
    tests = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--color=no", "--tb=short"]
    command = ["sh", str(INSIDE / "serve.sh"), str(servers), *tests, str(INSIDE / "test_in_guest.py")]
    ran = await uml.run(command, directory=ROOT, scratch=tmp_path, timeout_seconds=900)
    print(ran.output)
    assert ran.status == 0
    assert re.search(r"\d+ passed", ran.output)
