"""Record everything that can be listed about a virtual machine, and report what differs later.

The listings stay in the guest, because its serial line is slow.
"""

from dataclasses import dataclass

from lib.vm.machine import Machine

_RECORDS = "/srv/machine-state"
_FILE = "%p %y %U:%G %m"
_LISTINGS = {
    "mount": "findmnt --raw --noheadings --output TARGET,ID,SOURCE,FSTYPE,OPTIONS,PROPAGATION",
    "package": "dpkg-query --show --showformat='${Package} ${Version} ${db:Status-Status}\\n'",
    "unit": "systemctl list-units --plain --no-legend | awk '{ print $1, $3 }'",
    # Without kernel threads, and the guest agent's commands. systemd-udevd's workers come and go.
    "process": "ps -N --ppid 2 -ww -o comm=,pid=,unit:80=,args= | grep -vE 'commands.service|udev-worker'",
    "namespace": "lsns --noheadings --output TYPE,NS",
    "cgroup": "find /sys/fs/cgroup -type d",
    "controller": "xargs -n 1 < /sys/fs/cgroup/cgroup.subtree_control",
    # The read-only ones are counters. Reading stat_refresh is an action.
    "sysctl": "find /proc/sys -type f -perm -600 ! -name ns_last_pid ! -name stat_refresh | xargs grep -s . | tr : ' '",
    "module": "cut -d ' ' -f 1 /proc/modules",
    "link": "ip -brief link; ip -brief address",
    "route": "ip route show table all; ip rule; ip -6 rule",
    "firewall": "nft --stateless list ruleset",
    "socket": "ss --no-header --listening --numeric --tcp --udp --raw --unix | awk '$5 != \"*\" { print $5, $1 }'",
    "resolver": "resolvectl dns; resolvectl domain",
    "loop-device": "losetup --list --noheadings",
    "apparmor-profile": "cat /sys/kernel/security/apparmor/profiles",
    "user": "tr : ' ' < /etc/passwd",
    "group": "tr : ' ' < /etc/group",
    "file": rf"find / \( -path /proc -o -path /sys -o -path {_RECORDS} \) -prune "
    rf"-o -type f -printf '{_FILE} %s %T@\n' -o -printf '{_FILE} %l\n'",
}
"""Shell commands. The first word of each line that they print is a name."""


@dataclass(frozen=True, kw_only=True)
class Difference:
    kind: str
    """A key of `_LISTINGS`."""
    name: str
    before: list[str]
    after: list[str]
    """The rest of each line with this name that only one of the two listings has."""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}: {self.before or 'absent'} -> {self.after or 'absent'}"


def record_state(machine: Machine) -> None:
    # The first use of these loads kernel modules, and mounts binfmt_misc.
    machine.shell(f"{_LISTINGS['socket']}; {_LISTINGS['firewall']}; ls /proc/sys/fs/binfmt_misc/")
    _write_listings(machine, "before")


def differences(machine: Machine) -> list[Difference]:
    """Compare the machine with what `record_state` saw."""
    _write_listings(machine, "after")
    changed_lines = machine.check("env", "-C", _RECORDS, "LC_ALL=C", "comm", "-3", "before", "after").splitlines()

    by_name: dict[tuple[str, str], Difference] = {}
    for line in changed_lines:
        kind, name, *details = line.split()
        difference = by_name.setdefault((kind, name), Difference(kind=kind, name=name, before=[], after=[]))
        side = difference.after if line.startswith("\t") else difference.before
        side.append(" ".join(details))
    return list(by_name.values())


def _write_listings(machine: Machine, name: str) -> None:
    # On a damaged machine a listing may fail. Its error then is one more difference.
    listings = "\n".join(f"({command}) 2>&1 | sed 's/^/{kind} /'" for kind, command in _LISTINGS.items())
    # In /tmp, sort's temporary files would be listed too.
    sort = f"sort --unique --temporary-directory={_RECORDS} > {_RECORDS}/{name}"
    machine.check("sh", "-c", f"export LC_ALL=C; mkdir -p {_RECORDS}; ({listings}) | {sort}")
