"""Track who enabled IP forwarding. If pyswarm did, the machine is not meant to be a router.

The kernel does not record this, so the sysctls are observed before pyswarm changes them, and the result is kept
in a file under /run for the next worker. Enabling them is the job of `kernel/sysctls.py`.
"""

from collections.abc import Callable, Collection
from enum import StrEnum
from pathlib import Path

from msgspec import DecodeError, json

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.worker.network.host.plan import IPV4, IPV6, Family

log = get_logger(__name__)

_SYSCTLS = {IPV4: Path("/proc/sys/net/ipv4/ip_forward"), IPV6: Path("/proc/sys/net/ipv6/conf/all/forwarding")}


class EnabledBy(StrEnum):
    NONE = "none"
    PYSWARM = "pyswarm"
    OTHERS = "others"


def enabled_by(previous: EnabledBy | None, *, is_enabled: bool, is_needed: Callable[[], bool]) -> EnabledBy:
    """Return the new state of one family. `is_needed` says whether pyswarm forwards that family now."""
    if not is_enabled:
        return EnabledBy.NONE
    if previous is EnabledBy.NONE:
        return EnabledBy.PYSWARM if is_needed() else EnabledBy.OTHERS
    return previous or EnabledBy.OTHERS


class ForwardingTracker:
    """Tracks the network namespace of the calling thread."""

    def __init__(self, file: Path, *, is_needed: Callable[[Family], bool]) -> None:
        self._file = file
        self._is_needed = is_needed
        self._states = _read(file)

    def observe(self) -> frozenset[Family]:
        """Read the sysctls, and return the families for which no other program has enabled forwarding."""
        sysctls = {family: path for family, path in _SYSCTLS.items() if path.exists()}
        states = {family.nft_name: self._state_of(family, path) for family, path in sysctls.items()}
        if states != self._states:
            self._states = states
            self._save()
        return frozenset(family for family in sysctls if states[family.nft_name] is not EnabledBy.OTHERS)

    def disable_own(self, *, needed_by_others: Collection[Family]) -> None:
        """Disable the forwarding that pyswarm enabled."""
        for family in self.observe().difference(needed_by_others):
            _SYSCTLS[family].write_text("0")

    def forget(self) -> None:
        self._file.unlink(missing_ok=True)

    def _state_of(self, family: Family, sysctl: Path) -> EnabledBy:
        is_enabled = sysctl.read_text().strip() != "0"
        previous = self._states.get(family.nft_name)
        return enabled_by(previous, is_enabled=is_enabled, is_needed=lambda: self._is_needed(family))

    def _save(self) -> None:
        try:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            atomic_write(self._file, json.encode(self._states), sync=Sync.NONE)
        except OSError as error:
            log.warning("cannot record who enabled IP forwarding", file=self._file, reason=str(error))


def _read(file: Path) -> dict[str, EnabledBy]:
    try:
        return json.decode(file.read_bytes(), type=dict[str, EnabledBy])
    except FileNotFoundError:
        return {}
    except DecodeError as error:
        log.warning("the record of who enabled IP forwarding is damaged", file=file, reason=str(error))
        return {}
