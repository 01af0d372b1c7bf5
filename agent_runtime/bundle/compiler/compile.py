"""Compile an OCI runtime spec into a start program: the system calls that turn a fresh clone into a container. No I/O.

The same compiler serves the daemon's containers and any config.json. They differ in the descriptors that are passed
(`handover.py`) and in the mounts that the child starts with (`initial_mounts.py`).

Security depends on the order: join the cgroups before using any resources; build the rootfs through descriptors only
(the kernel resolves paths inside the rootfs, never through magic links); apply masked and read-only paths after the
last mount; leave the host's file system; drop privileges; install the seccomp filter; execute (`drop_privileges.py`).

Every operation records the config.json field that it comes from. As the specification requires, the child pauses for
the hooks once the rootfs is assembled, and before executing anything until `start`.
"""

import errno
import os
import stat
import struct

from pyswarm.agent_runtime.bundle import defaults, mount_options
from pyswarm.agent_runtime.bundle.compiler import terminals
from pyswarm.agent_runtime.bundle.compiler.drop_privileges import (
    PARENT_BARRIER,
    Filter,
    StartBarrier,
    apply_apparmor_profile,
    block_signals,
    exec_process,
    join_new_keyring,
    reset_signals,
)
from pyswarm.agent_runtime.bundle.compiler.handover import Handover, devices
from pyswarm.agent_runtime.bundle.compiler.initial_mounts import InitialMounts
from pyswarm.agent_runtime.bundle.compiler.mounting import MountWriter
from pyswarm.agent_runtime.bundle.compiler.namespaces import clone_flags, enter_namespaces, set_names
from pyswarm.agent_runtime.bundle.compiler.rootfs import RootfsWriter
from pyswarm.agent_runtime.bundle.compiler.user_namespace import create_files_as_root, namespace_to_enter
from pyswarm.agent_runtime.bundle.constants import (
    DEVICE_TYPES,
    IO_CLASSES,
    PERSONALITIES,
    PERSONALITY_FLAGS,
    SCHEDULER_FLAGS,
    SCHEDULER_POLICIES,
)
from pyswarm.agent_runtime.bundle.runtime_spec import Mount, Process, Spec
from pyswarm.agent_runtime.kernel import numbers as n
from pyswarm.agent_runtime.kernel.program import REPORT_SLOT, Program, Slot, Writer


def compile_container(
    spec: Spec,
    handover: Handover,
    initial_mounts: InitialMounts,
    *,
    seccomp: Filter,
    directory_mounts: frozenset[str],
    is_held: bool = False,
    new_keyring: bool = True,
    preserved: int = 0,
) -> Program:
    """Return the program for `spec`. `directory_mounts` names the passed mounts that are directories.

    If `is_held` is true, the child waits at the start barrier before it executes the container's program. It always
    waits if `handover` includes the `go` pipe, which the OCI CLI uses to start it.
    """
    w = Writer()
    w.clone_flags = clone_flags(spec)
    if "report" in handover:
        min_fd = terminals.CONSOLE_MASTER + 1
        w.call(
            "fcntl", handover.slot("report"), n.F_DUPFD_CLOEXEC, min_fd, label="keep the report pipe", save=REPORT_SLOT
        )  # fmt: skip
    reset_signals(w)
    w.call("setsid", label="start a session")
    apply_apparmor_profile(w, spec.process)
    initial_mounts.prepare(w, spec.linux.masked_paths)
    enter_namespaces(w, spec, handover)
    if new_keyring:
        join_new_keyring(w)
    set_names(w, spec)
    if handover.ids.first:
        create_files_as_root(w, handover.ids)
    rootfs, cwd = _assemble_rootfs(w, spec, handover, initial_mounts, directory_mounts)
    w.field = "root"
    if spec.root.readonly:
        rootfs.make_read_only()
    initial_mounts.leave(rootfs)
    if spec.linux.rootfs_propagation:
        w.field = "linux.rootfsPropagation"
        propagation = mount_options.propagation_named(spec.linux.rootfs_propagation)
        rootfs.propagate_all(propagation, f"make the rootfs {spec.linux.rootfs_propagation}")
    if "stdout" in handover:
        _standard_streams(w, rootfs, handover, spec.process)
        _oom_score(w, rootfs, spec.process)
    _scheduling(w, spec.process)
    _personality(w, spec)
    if spec.process.args[0] == defaults.INIT_PATH:
        # Otherwise a signal that arrives before the init blocks it is lost, and a stop would time out.
        block_signals(w)
    barrier = PARENT_BARRIER if is_held else None
    if "go" in handover:
        barrier = StartBarrier(handover.slot("sync"), handover.slot("go"))
    exec_process(
        w,
        spec.process,
        cwd=cwd,
        seccomp=seccomp,
        preserved=preserved,
        barrier=barrier,
        user_namespace=namespace_to_enter(handover),
    )
    return w.finish()


def _assemble_rootfs(
    w: Writer, spec: Spec, handover: Handover, initial_mounts: InitialMounts, directory_mounts: frozenset[str]
) -> tuple[RootfsWriter, Slot]:
    """Write the steps that assemble the rootfs. Return its writer and the slot of the working directory."""
    w.field = "root"
    w.call("umask", 0, label="clear the umask")
    rootfs = initial_mounts.attach(w, handover.slot("rootfs"))
    mounts = [(f"mounts[{index}]", mount) for index, mount in enumerate(spec.mounts)]
    mask_index = initial_mounts.mounts_before_masking(spec.mounts)
    mount_writer = MountWriter(w, rootfs, handover, initial_mounts, directory_mounts)
    for name, mount in mounts[:mask_index]:
        mount_writer.write(name, mount)
    _sysctls(w, rootfs, spec, handover)
    _device_nodes(w, rootfs, spec, handover)
    if mask_index < len(mounts):
        _mask_paths(w, rootfs, spec, initial_mounts)
    own_dev = rootfs.dev
    for name, mount in mounts[mask_index:]:
        mount_writer.write(name, mount)
    for name in handover.all_of("file"):
        rootfs.bind_over(name.removeprefix("file "), handover.slot(name))
    rootfs.dev = rootfs.dev or own_dev  # the container's own /dev, hidden by the host's, still has a null device
    if spec.process.terminal:
        if "stdout" in handover:
            rootfs.bind_console(handover.slot("stdout"))
        else:
            terminals.open_terminal(w, rootfs, spec.process, handover.slot("sync"), mount_writer.ptys)
    w.field = "process.cwd"
    cwd = rootfs.directory(spec.process.cwd)
    if spec.hooks.prestart or spec.hooks.create_runtime or spec.hooks.create_container:
        w.field = "hooks"
        terminals.sync_with_parent(w, handover.slot("sync"), terminals.HOOKS)
    mount_writer.finish()
    # A bind mount of the host's /proc has covered the earlier masks.
    covers_proc = any(mount.destination == "/proc" for _, mount in mounts[mask_index:])
    if mask_index == len(mounts) or covers_proc:
        _mask_paths(w, rootfs, spec, initial_mounts)
    return rootfs, cwd


def _mask_paths(w: Writer, rootfs: RootfsWriter, spec: Spec, initial_mounts: InitialMounts) -> None:
    w.field = "linux.maskedPaths"
    initial_mounts.mask_paths(rootfs)
    w.field = "linux.readonlyPaths"
    for path in spec.linux.readonly_paths:
        rootfs.protect(path)


def _sysctls(w: Writer, rootfs: RootfsWriter, spec: Spec, handover: Handover) -> None:
    if not spec.linux.sysctl:
        return
    w.field = "linux.sysctl"
    # Use the descriptor of a procfs with nothing mounted in it: the path /proc might lead to something else.
    proc = rootfs.proc if "stdout" in handover else None
    proc = proc or rootfs.detached_mount("proc", (), "open /proc/sys")
    for key, value in spec.linux.sysctl.items():
        w.field, file = f"linux.sysctl.{key}", w.new_slot()
        # An old kernel may lack one of the default sysctls; any other missing sysctl is an error.
        missing = ((errno.ENOENT, 1),) if defaults.SYSCTL.get(key) == value else ()
        path, flags = w.text(f"sys/{key.replace('.', '/')}"), os.O_WRONLY | os.O_CLOEXEC
        w.call("openat", proc, path, flags, 0, label=f"set {key}", save=file, tolerated=missing)
        w.call("write", file, w.text(value), len(value.encode()), label=f"set {key}")


def _device_nodes(w: Writer, rootfs: RootfsWriter, spec: Spec, handover: Handover) -> None:
    indexes = {device.path: index for index, device in enumerate(spec.linux.devices)}
    parents = {} if rootfs.dev is None else {"/dev": rootfs.dev}
    for device in devices(spec):
        w.field = f"linux.devices[{indexes[device.path]}]" if device.path in indexes else "linux.devices"
        if f"device {device.path}" in handover:
            rootfs.bind(Mount(device.path, source=device.path), handover.slot(f"device {device.path}"), False)
            continue
        directory, name = os.path.split(device.path)
        if directory not in parents:
            parents[directory] = rootfs.directory(directory)
        mode = DEVICE_TYPES[device.type] | stat.S_IMODE(device.file_mode)
        number, is_root_owned = os.makedev(device.major, device.minor), not device.uid and not device.gid
        # EEXIST: the image has this node. The device rules, which go by major and minor number, still restrict it.
        exists = ((errno.EEXIST, 0 if is_root_owned else 1),)
        path, label = w.text(name), f"make {device.path}"
        w.call("mknodat", parents[directory], path, mode, number, label=label, tolerated=exists)
        if not is_root_owned:
            label = f"change the owner of {device.path}"
            w.call("fchownat", parents[directory], path, device.uid, device.gid, n.AT_SYMLINK_NOFOLLOW, label=label)
    w.field = "linux.devices"
    dev = parents.get("/dev") or rootfs.directory("/dev")
    exists = ((errno.EEXIST, 0),)
    for name, target in defaults.LINKS:
        w.call("symlinkat", w.text(target), dev, w.text(name), label=f"make /dev/{name}", tolerated=exists)


def _standard_streams(w: Writer, rootfs: RootfsWriter, handover: Handover, process: Process) -> None:
    """Set up the streams that the daemon passes. Without stdin, the child reads from /dev/null."""
    w.field = "process"
    if process.terminal:
        stdin = handover.slot("stdout")
    elif "stdin" in handover:
        stdin = handover.slot("stdin")
    else:
        stdin, dev = w.new_slot(), rootfs.dev
        assert dev is not None, "the daemon's containers have a /dev of their own"
        w.call("openat", dev, w.text("null"), os.O_RDWR | os.O_CLOEXEC, 0, label="open /dev/null", save=stdin)
    for number, source in enumerate((stdin, handover.slot("stdout"), handover.slot("stderr"))):
        w.call("dup3", source, number, 0, label="set up the standard streams")
    if process.terminal:
        w.call("ioctl", 0, n.TIOCSCTTY, 0, label="set the controlling terminal")


def _oom_score(w: Writer, rootfs: RootfsWriter, process: Process) -> None:
    """Set the OOM score while still privileged, since lowering it needs a capability. (The OCI CLI sets it itself.)"""
    if process.oom_score_adj is None:
        return
    w.field, file, score = "process.oomScoreAdj", w.new_slot(), str(process.oom_score_adj)
    proc, path = rootfs.proc, w.text("self/oom_score_adj")
    assert proc is not None, "the daemon's containers have a /proc of their own"
    w.call("openat", proc, path, os.O_WRONLY | os.O_CLOEXEC, 0, label="adjust the OOM score", save=file)
    w.call("write", file, w.text(score), len(score), label="adjust the OOM score")


def _scheduling(w: Writer, process: Process) -> None:
    if process.io_priority is not None:
        w.field = "process.ioPriority"
        value = IO_CLASSES[process.io_priority.level] << 13 | process.io_priority.priority
        w.call("ioprio_set", 1, 0, value, label="set the I/O priority")
    if process.scheduler is not None:
        w.field, scheduler = "process.scheduler", process.scheduler
        flags = sum(SCHEDULER_FLAGS[flag] for flag in scheduler.flags)
        attributes = struct.pack(
            "=IIQiIQQQ", 48, SCHEDULER_POLICIES[scheduler.policy], flags, scheduler.nice, scheduler.priority,
            scheduler.runtime, scheduler.deadline, scheduler.period,
        )  # fmt: skip
        w.call("sched_setattr", 0, w.block(attributes), 0, label="set the scheduling policy")


def _personality(w: Writer, spec: Spec) -> None:
    personality = spec.linux.personality
    if personality is not None:
        w.field = "linux.personality"
        value = PERSONALITIES[personality.domain] | sum(PERSONALITY_FLAGS[flag] for flag in personality.flags)
        w.call("personality", value, label="set the personality")
