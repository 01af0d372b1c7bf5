"""Container defaults, with Docker's values: mounts, masked and read-only paths, sysctls."""

from pyswarm.agent_runtime.bundle.runtime_spec import Mount
from pyswarm.proto.model import confinement

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

SHARED_MEMORY = Mount("/dev/shm", "tmpfs", "shm", ("nosuid", "noexec", "nodev", "mode=1777", "size=67108864"))
"""Has the same size as /dev because it shares that tmpfs: every extra file system slows a container's exit."""

MOUNTS = (
    Mount("/proc", "proc", "proc", ("nosuid", "noexec", "nodev")),
    Mount("/dev", "tmpfs", "tmpfs", ("nosuid", "strictatime", "mode=755", "size=65536k")),
    Mount("/dev/pts", "devpts", "devpts", ("nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5")),
    Mount("/sys", "sysfs", "sysfs", ("nosuid", "noexec", "nodev", "ro")),
    Mount("/dev/mqueue", "mqueue", "mqueue", ("nosuid", "noexec", "nodev")),
    SHARED_MEMORY,
)
CGROUP_V2_MOUNT = Mount("/sys/fs/cgroup", "cgroup2", "cgroup", ("ro", "nosuid", "noexec", "nodev"))

MASKED_PATHS, READONLY_PATHS = confinement.MASKED_PATHS, confinement.READONLY_PATHS

PING_GROUP_RANGE = "net.ipv4.ping_group_range"
SYSCTL = {"net.ipv4.ip_unprivileged_port_start": "0", PING_GROUP_RANGE: "0 2147483647"}
"""Let non-root processes listen on ports such as 80 and send pings, inside their own network namespace."""

CREATE_SOURCE, NON_RECURSIVE_RO = "x-make-source", "x-top-only"
"""Options of the daemon's bind mounts: create a missing source directory; do not apply `ro` to submounts."""

NOFILE_SOFT, NOFILE_HARD = 1024, 524288

INIT_PATH = "/dev/pyswarm-init"
"""The init is mounted in /dev, which is private and cannot be mounted over, to keep the writable layer clean."""

NODES = (
    ("null", 1, 3), ("zero", 1, 5), ("full", 1, 7), ("random", 1, 8), ("urandom", 1, 9), ("tty", 5, 0),
)  # fmt: skip
LINKS = (
    ("fd", "/proc/self/fd"), ("stdin", "/proc/self/fd/0"), ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"), ("ptmx", "pts/ptmx"),
)  # fmt: skip
