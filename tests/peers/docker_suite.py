"""Run Docker's everyday commands on runc and on `pyswarm-oci`: both must give the same output.

    python tests/peers/docker_suite.py           # a few minutes
    python tests/peers/docker_suite.py memory    # only the single-command containers that contain this word

Compares standard output and the exit code; error messages are specific to each runtime. Exits with 1 when anything
differs. Needs root and Docker.
"""

import argparse
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.images.busybox import make_rootfs
from lib.runtime import oci_peers
from lib.runtime.oci_command import PROGRAM
from lib.util.timeouts import TIMEOUT_SECONDS
from peers.source_package import PEERS

from pyswarm.agent_runtime.kernel.cgroups import layout

_CGROUP_PARENT = f"pyswarm-docker-{os.getpid()}"

CGROUP_READERS = {
    "memory": (
        "cd memory; cat memory.limit_in_bytes memory.memsw.limit_in_bytes memory.soft_limit_in_bytes",
        "cat memory.max memory.swap.max memory.low",
    ),
    "oom": ("cd memory; cat memory.swappiness; head -n 1 memory.oom_control", "cat memory.oom.group"),
    # Not cpu.weight: we convert shares by a newer formula than Debian's runc.
    "cpu": ("cd cpu; cat cpu.cfs_quota_us cpu.cfs_period_us cpu.shares", "cat cpu.max"),
    "cpuset": ("nproc; cat cpuset/cpuset.cpus", "nproc; cat cpuset.cpus"),
    "pids": ("cat pids/pids.max", "cat pids.max"),
    "io": ("cd blkio; cat blkio.throttle.read_bps_device blkio.throttle.write_iops_device", "cat io.max"),
    "devices": ("grep -v 10:200 devices/devices.list | sort", "mknod /dev/x c 7 99; head -c 0 /dev/x 2>&1"),
}
"""What `{memory}` and the like stand for below: a script to run in /sys/fs/cgroup, for cgroup v1 and for v2."""

ONE_SHOT = r"""
echo hello
sh -c 'exit 7'
sh -c 'kill -9 $$'
sh -c 'echo out; echo err >&2'
nosuch
/etc/passwd
/etc
/bin/nosuch
--entrypoint /bin/echo {image} hello
--user 1000 {image} id
--user web:logs {image} id
--user 4242:4343 --group-add 7 --group-add logs {image} id
--user nosuch {image} id
--workdir /not/there/yet {image} pwd
--workdir /etc/passwd {image} pwd
--env A=b --env HOSTNAME=x {image} env
--hostname else --domainname where {image} sh -c 'hostname; cat /proc/sys/kernel/domainname'
--read-only {image} sh -c 'touch /x || touch /dev/shm/x && echo only there'
--read-only --tmpfs /t:size=1m,mode=1711,noexec {image} sh -c 'touch /t/x; stat -c %a /t; grep " /t " /proc/mounts'
--shm-size 8m {image} df -k /dev/shm
sh -c 'grep -E "Cap|Seccomp:|NoNewPrivs|Groups" /proc/self/status'
--cap-drop ALL {image} grep Cap /proc/self/status
--cap-drop ALL --cap-add NET_ADMIN --cap-add SYS_PTRACE {image} grep Cap /proc/self/status
--user 1000 --cap-add NET_ADMIN {image} grep Cap /proc/self/status
--security-opt no-new-privileges {image} grep NoNewPrivs /proc/self/status
--security-opt seccomp=unconfined {image} grep Seccomp: /proc/self/status
--security-opt systempaths=unconfined {image} sh -c 'cut -d" " -f2 /proc/mounts | grep -v systemd | sort'
sh -c 'cut -d" " -f2 /proc/mounts | grep -v systemd | sort'
sh -c 'grep -E "^(proc|sysfs|shm|mqueue|devpts|tmpfs /dev) " /proc/mounts | sort'
sh -c 'ls -l /dev /dev/ | tr -s " " | cut -d" " -f1-5,9-'
sh -c 'ls -l /proc/self/fd | wc -l; umask; ulimit -a'
sh -c 'cat /proc/self/cgroup | wc -l; cat /proc/self/oom_score_adj /proc/self/coredump_filter'
--ulimit nofile=100:200 --ulimit core=0 {image} sh -c 'ulimit -n; ulimit -Hn; ulimit -c'
--memory 32m --memory-swap 64m --memory-reservation 16m {image} {memory}
--memory 16m --memory-swap 16m {image} sh -c 'x=$(yes | head -c 50000000); echo survived'
--memory 16m --memory-swappiness 0 --oom-kill-disable {image} {oom}
--cpus 0.5 --cpu-shares 512 {image} {cpu}
--cpuset-cpus 0 --cpuset-mems 0 {image} {cpuset}
--cpuset-cpus 99 {image} nproc
--pids-limit 50 {image} {pids}
--device-read-bps /dev/zero:1mb --device-write-iops /dev/zero:10 {image} {io}
--device /dev/null:/dev/other:r {image} sh -c 'ls -l /dev/other | cut -c1; cat /dev/other; echo x > /dev/other'
--device-cgroup-rule 'c 7:* rwm' {image} {devices}
--oom-score-adj 500 {image} cat /proc/self/oom_score_adj
--sysctl net.ipv4.ip_forward=1 --sysctl kernel.shmmax=1000000 {image} \
  cat /proc/sys/net/ipv4/ip_forward /proc/sys/kernel/shmmax
--sysctl kernel.panic=5 {image} true
--init {image} sh -c 'cat /proc/1/comm'
--pid host {image} sh -c '[ $$ -gt 100 ] && echo the host'
--ipc host {image} df /dev/shm
--ipc none {image} sh -c 'grep -c /dev/shm /proc/mounts'
--uts host {image} hostname
--network host {image} sh -c 'ls /sys/class/net'
--cgroupns host {image} sh -c 'grep -m 1 -E ":pids:|^0::" /proc/self/cgroup | grep -c docker'
--cgroupns private {image} sh -c 'grep -m 1 -E ":pids:|^0::" /proc/self/cgroup'
--volume {shared}:/v {image} sh -c 'cat /v/word; ls -ld /v/word | cut -c1-10; echo more > /v/more; rm /v/more'
--volume {shared}:/v:ro {image} sh -c 'cat /v/word; touch /v/x'
--volume {shared}/word:/etc/passwd:ro {image} cat /etc/passwd
--volume /nowhere {image} sh -c 'ls -ld /nowhere | cut -c1-10'
--mount type=bind,source={shared},target=/v,bind-propagation=rslave {image} \
  sh -c 'grep " /v " /proc/self/mountinfo | grep -c master'
--mount type=tmpfs,target=/t,tmpfs-size=65536 {image} df -k /t
--tty {image} sh -c 'tty; stty -a | head -n 1; ls -l /dev/console | cut -c1'
--stop-signal INT --label a=b {image} true
--log-driver none {image} echo hello
"""
"""Arguments of `docker run --rm`; the image comes before the command where no other option says `{image}`."""

ONE_CONTAINER = r"""
run --detach --name {name} --memory 64m {image} \
  sh -c 'trap "exit 3" TERM; trap "echo heard" USR1; echo begun; while :; do sleep 1000 & wait; done'
inspect --format '{{.State.Status}} {{.State.ExitCode}} {{.State.OOMKilled}}' {name}
exec {name} echo inside
exec {name} sh -c 'echo out; exit 4'
exec {name} sh -c 'kill -9 $$'
exec {name} nosuch
exec {name} /etc/passwd
exec {name} grep -E 'Cap|Seccomp:|NoNewPrivs|Groups' /proc/self/status
exec --user 1000 {name} grep -E 'Cap|Groups' /proc/self/status
exec --user web:logs {name} id
exec --user nosuch {name} id
exec --workdir /etc {name} pwd
exec --workdir /nosuch {name} pwd
exec --env A=b {name} sh -c 'echo $A $HOME $PATH'
exec --tty {name} sh -c 'tty; echo $TERM'
exec --interactive {name} cat
exec --detach {name} touch /tmp/done
exec {name} sh -c 'ls -l /proc/self/fd | wc -l; ulimit -n; cat /proc/self/cgroup | wc -l; cat /proc/self/oom_score_adj'
update --memory 48m --memory-swap 96m {name}
exec {name} {memory}
update --memory 1g --memory-swap -1 {name}
exec {name} {memory}
update --cpus 0.25 {name}
update --cpu-shares 100 --cpuset-cpus 0 --pids-limit 20 {name}
exec {name} {cpu}
exec {name} {cpuset}
exec {name} {pids}
update --cpuset-cpus 99 {name}
update --memory 1k {name}
pause {name}
pause {name}
exec {name} true
inspect --format '{{.State.Status}}' {name}
unpause {name}
unpause {name}
top {name} -o pid,args
stats --no-stream --format '{{.Name}}' {name}
kill --signal NOSUCH {name}
kill --signal USR1 {name}
cp {shared}/word {name}:/tmp/word
exec {name} cat /tmp/word
diff {name}
stop {name}
stop {name}
exec {name} true
wait {name}
inspect --format '{{.State.Status}} {{.State.ExitCode}} {{.State.OOMKilled}}' {name}
start {name}
restart --time 5 {name}
kill {name}
wait {name}
logs {name}
rm {name}
run --detach --name {name} {image} sleep 1000
rm {name}
rm --force {name}
create --name {name} {image} sh -c 'exit 6'
start --attach {name}
rm --force {name}
"""
"""One after the other."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("word", nargs="?", default="")
    word = parser.parse_args().word
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))  # clean up then, too
    lines = [line for line in _lines(ONE_SHOT) if word in line]
    commands = [f"run --rm {line if '{image}' in line else '{image} ' + line}" for line in lines]
    commands += [] if word else _lines(ONE_CONTAINER)
    differing = 0
    with tempfile.TemporaryDirectory(prefix="docker-", dir=PEERS) as name:
        folder = Path(name)
        (folder / "shared").mkdir()
        (folder / "shared/word").write_text("given\n")
        with oci_peers.private_view(folder / "cgroup"), ThreadPoolExecutor(2) as both:
            docker = oci_peers.Docker(folder, make_rootfs(folder / "rootfs"), _CGROUP_PARENT, runtime=PROGRAM)
            try:
                for command in commands:
                    theirs, ours = both.map(partial(_run_command, docker, command, folder / "shared"), ("runc", "ours"))
                    if theirs[:2] != ours[:2]:
                        differing += 1
                        print(f"docker {command}\n  runc: {theirs}\n  ours: {ours}", flush=True)
            finally:
                docker.close()
                oci_peers.remove_cgroups(_CGROUP_PARENT)
    print(f"{len(commands) - differing} passed, {differing} failed, 0 skipped")
    return min(differing, 1)


def _lines(text: str) -> list[str]:
    has_v1 = bool(layout.detect().v1)
    for name, (v1, v2) in CGROUP_READERS.items():
        text = text.replace(f"{{{name}}}", f"sh -c 'cd /sys/fs/cgroup; {v1 if has_v1 else v2}'")
    return text.replace("\\\n ", "").strip().splitlines()


def _run_command(docker: oci_peers.Docker, command: str, shared: Path, runtime: str) -> tuple[int, str, str]:
    """Return exit code, standard output without what differs between any two containers, and errors."""
    for name, value in (("image", "bench:latest"), ("name", f"one-{runtime}"), ("shared", str(shared))):
        command = command.replace(f"{{{name}}}", value)
    verb, *more = shlex.split(command)
    options = [] if verb not in ("run", "create") else ["--runtime", runtime]
    if options and "--network" not in more:
        options += ["--network", "none"]
    done = subprocess.run(
        docker.command(verb, *options, *more), input="said\n", capture_output=True, text=True,
        timeout=TIMEOUT_SECONDS, check=False,
    )  # fmt: skip
    output = done.stdout.replace(runtime, "RUNTIME")
    if verb == "top":
        output = re.sub(r"\d+", "PID", output)
    if verb == "diff":  # dockerd lists the changes in the random order of a Go map
        output = "".join(sorted(output.splitlines(keepends=True)))
    if "--detach" in more or verb == "create" or output.startswith("OCI runtime exec failed"):
        output = ""
    return done.returncode, output, done.stderr


if __name__ == "__main__":
    sys.exit(main())
