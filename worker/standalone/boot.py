"""Detect whether this is the first worker since the machine booted.

A marker file in the node's run directory holds the kernel's boot id. Neither would suffice alone: a node in a container
reboots without its kernel, and under a custom root the run directory may be on a disk.
"""

from pathlib import Path

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def is_first_since_boot(mark: Path) -> bool:
    try:
        return mark.read_bytes() != _BOOT_ID.read_bytes()
    except FileNotFoundError:
        return True


def note_boot(mark: Path) -> None:
    """Call this once the boot is recorded in the journal. Raises OSError."""
    mark.parent.mkdir(parents=True, exist_ok=True)
    mark.write_bytes(_BOOT_ID.read_bytes())
