"""The paths in a container that a mount must not cover: /proc, /dev and /sys (pure)."""


def is_reserved_target(target: str, *, is_bind: bool, source: str = "", is_privileged: bool = False) -> bool:
    """Whether `target` is one of the container's kernel file systems, which a mount must not replace.

    The host's /sys and /proc may be bound over the container's: monitoring tools expect them there, and would see just
    as much at any other path. So may the host's /dev, since the device filter decides which devices a container can
    open. Only a privileged container may have another directory there.
    """
    if target == "/proc" and is_bind and source.rstrip("/") == "/proc":
        return False
    if target == "/dev" and is_bind and (is_privileged or source.rstrip("/") == "/dev"):
        return False
    if target in ("/proc", "/dev") or target.startswith("/proc/"):
        return True
    return not is_bind and (target == "/sys" or target.startswith("/sys/"))
