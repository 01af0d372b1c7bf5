"""The files of a lab's uplink, in the lab's folder.

uplink.sock           the daemon's status, for the owner's commands (cli/contexts/labs.py)
uplink/record.json    an `UplinkRecord`; for root only, because a proxy's URL may have a password
uplink/etc/           files that cover those of the machine's /etc on each host
uplink/ca-bundle.pem  the machine's CAs, if it has any of its own
uplink/uplink.log     the output of the daemon and of slirp4netns
"""

from pathlib import Path

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.deploy.lab.process import ProcessHandle


class Owner(msgspec.Struct, frozen=True):
    """The user who gets the lab's context. `environment` has the variables that locate their contexts."""

    name: str
    uid: int
    gid: int
    environment: dict[str, str]


class UplinkRecord(msgspec.Struct, frozen=True, kw_only=True):
    """Each host boots with `environment` and with `config` in its config.toml.

    The managers answer at `api_port` of 127.0.0.1, and issue certificates at the next port.
    """

    owner: Owner
    environment: dict[str, str] = {}
    config: str = ""
    api_port: int = 0
    daemon: ProcessHandle | None = None
    context_name: str = ""


class UplinkFiles:
    def __init__(self, lab_directory: Path) -> None:
        self.directory = lab_directory / "uplink"
        self.etc = self.directory / "etc"
        self.ca_bundle = self.directory / "ca-bundle.pem"
        self.log = self.directory / "uplink.log"
        self._record = self.directory / "record.json"

    def load(self) -> UplinkRecord | None:
        """Return None if the lab is sealed."""
        try:
            return msgspec.json.decode(self._record.read_bytes(), type=UplinkRecord)
        except FileNotFoundError:
            return None

    def save(self, record: UplinkRecord) -> None:
        atomic_write(self._record, msgspec.json.encode(record), sync=Sync.CONTENT, mode=0o600)


def machines_file(name: str) -> str:
    """Return the text of a file in the machine's /etc, or "" if there is none."""
    try:
        return Path("/etc", name).read_text("utf-8-sig", errors="replace")
    except FileNotFoundError:
        return ""
