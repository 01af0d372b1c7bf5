"""The text of the default AppArmor profile, which restricts what Docker's `docker-default` restricts. Pure.

`container/apparmor.py` loads it.
"""

from pyswarm.proto.model.confinement import DEFAULT_APPARMOR_PROFILE

PROFILE_TEXT = """\
# Without a fixed ABI, a newer kernel would deny whatever it has learnt to mediate since these rules were written.
abi <abi/3.0>,

# attach_disconnected: the standard streams are files of another mount namespace.
profile NAME flags=(attach_disconnected,mediate_deleted) {
  # Every program inherits this profile, so that none of the host's attaches to it by its path.
  file,

  # Capability sets and the seccomp filter decide these.
  capability,
  network,
  unix,
  umount,

  # The runtime may carry any label, such as that of the terminal in which a lab was started.
  signal (receive),
  ptrace (readby, tracedby),

  # Ubuntu stacks a profile on `unconfined` if the process that asks for it lacks CAP_MAC_OVERRIDE.
  signal (send) peer=NAME,
  signal (send) peer=NAME//&unconfined,
  signal (send) set=(exists),
  ptrace (read, trace) peer=NAME,
  ptrace (read, trace) peer=NAME//&unconfined,

  # `audit` keeps a denial in the kernel's log.
  audit deny mount,
  audit deny network alg,

  # Patterns have no negation. Writable in /proc: the directories of processes, and sys/kernel/shm*.
  audit deny /proc/[^0-9s/]** w,
  audit deny /proc/s[^y]** w,
  audit deny /proc/sys[^/]** w,
  audit deny /proc/sys/[^k]** w,
  audit deny /proc/sys/kernel/{[^s],s[^h],sh[^m]}** w,
  audit deny /proc/{kcore,sysrq-trigger} r,

  # Writable in /sys: fs/cgroup.
  audit deny /sys/{[^f],f[^s],fs/[^c],fs/c[^g]}** wkl,
  audit deny /sys/{firmware,kernel/security,devices/virtual/powercap}/** r,
}
""".replace("NAME", DEFAULT_APPARMOR_PROFILE)
