"""An emulated arm64 worker, installed from our Debian package, beside an amd64 manager that runs natively in a lab."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.images.oci_images import OCI_INDEX, MadeImage, entry, layer_tar, make_image, make_index, oci_layout, symlink
from lib.installation.packages import built
from lib.labs.startup import formed_lab
from lib.runtime import executor_cases
from lib.source_checks.stdlib_names import PRINT_MISSING, used_stdlib_names
from lib.vm import vm_image
from lib.vm.arm_machine import ArmMachine, disk_without_python
from lib.vm.cluster import HEARTBEAT
from lib.vm.vm_node import WAIT_SECONDS, until

from pyswarm.deploy.lab.lab import API_PORT, Lab, records
from pyswarm.deploy.lab.topology import REGISTRY, REGISTRY_PORT

pytestmark = pytest.mark.vm

BOTH, AMD64_ONLY, ARMHF_ONLY = (f"{REGISTRY}/web:{tag}" for tag in ("both", "amd64", "armhf"))
VARIANTS = {"m1": "amd64", "arm": "arm64"}
PYTHON = "/opt/pyswarm/bin/python3"
_COMMANDS = ("sh", "cat", "grep", "uname", "unshare", "wget", "true", "sleep", "tty")
_SERVE = """\
echo "started on $(uname -m)"
exec socat TCP-LISTEN:80,fork,reuseaddr 'SYSTEM:grep -q -m1 ^.$; echo HTTP/1.0 200 OK; echo; cat /variant'"""
"""socat is linked dynamically, and busybox statically."""
_UNUSED_FILES = ("usr/share/", "var/", "etc/", "dev/")


@dataclass(frozen=True)
class MixedCluster:
    lab: Lab
    arm: ArmMachine

    def pyswarm(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a command on the manager."""
        return self.lab.host("m1").run("pyswarm", *words, check=check, timeout_seconds=WAIT_SECONDS)

    def tasks(self, service: str) -> list[dict[str, str]]:
        return records(self.pyswarm("service", "ps", "--no-trunc", "--format", "json", service).stdout)

    def running_tasks(self, service: str) -> dict[str, str]:
        """Return the task ids by node."""
        return {task["Node"]: task["ID"] for task in self.tasks(service) if task["CurrentState"].startswith("Running")}

    def failed_task(self, service: str) -> dict[str, str]:
        return until(f"an error of {service}", lambda: next((t for t in self.tasks(service) if t["Error"]), None))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MixedCluster]:
    disk = disk_without_python()
    package = built(tmp_path_factory.mktemp("dist"), "arm64").one("pyswarm_*_arm64.deb")
    with formed_lab(managers=1, workers=0) as lab:
        arm = ArmMachine(disk, tmp_path_factory.mktemp("arm"), switch=lab.switch, package=package)
        try:
            arm.switch_on()
            arm.install()
            push_images(lab)
            join(arm, lab)
            yield MixedCluster(lab, arm)
        finally:
            arm.cut_power()


def join(arm: ArmMachine, lab: Lab) -> None:
    lab.manager_command("update", "--dispatcher-heartbeat", HEARTBEAT)
    token = lab.manager_command("join-token", "--quiet", "worker").strip()
    until("an answer of the arm64 worker", lambda: arm.run("pyswarm", "network", "ls").status == 0)
    arm.check("pyswarm", "join", "--token", token, f"{lab.host('m1').address}:{API_PORT}")
    until("two ready nodes", lambda: [node["Status"] for node in lab.nodes()] == ["Ready", "Ready"])


def push_images(lab: Lab) -> None:
    amd64, arm64, armhf = web_image("amd64"), web_image("arm64"), web_image("armhf")
    index = json.loads(make_index(("arm", armhf), ("amd64", amd64), ("arm64", arm64)))
    for manifest, variant in zip(index["manifests"], ("v7", None, "v8"), strict=True):
        manifest["platform"] |= {"variant": variant} if variant else {}
    url = f"http://127.0.0.1:{REGISTRY_PORT}"
    for tag, image in (("amd64", amd64), ("arm64", arm64), ("armhf", armhf)):
        archive = lab.directory / f"{tag}.tar"
        archive.write_bytes(oci_layout((f"local.test/web:{tag}", image)))
        copy = ("skopeo", "--insecure-policy", "copy", "--quiet", "--preserve-digests", "--dest-tls-verify=false")
        destination = f"docker://127.0.0.1:{REGISTRY_PORT}/web:{tag}"
        subprocess.run(lab.switch.command(*copy, f"oci-archive:{archive}", destination), check=True)
    put = ("curl", "--silent", "--fail", "--request", "PUT", "--header", f"Content-Type: {OCI_INDEX}", "--data-binary")
    subprocess.run(lab.switch.command(*put, json.dumps(index), f"{url}/v2/web/manifests/both"), check=True)


def web_image(architecture: str) -> MadeImage:
    """Return Debian's socat and busybox. It serves the file /variant, which holds Debian's name of the architecture."""
    root = vm_image.unpacked(vm_image.Recipe(vm_image.SUITE, architecture, packages=("busybox-static", "socat")))
    entries = [entry("variant", architecture.encode())]
    for file in sorted(root.rglob("*")):
        name = str(file.relative_to(root))
        if name.startswith(_UNUSED_FILES) or "/gconv/" in name:
            continue
        if file.is_symlink():
            entries.append(symlink(name, os.readlink(file)))
        elif file.is_file():
            entries.append(entry(name, file.read_bytes(), mode=0o755))
    busybox = "/usr/bin/busybox" if (root / "usr/bin/busybox").exists() else "/bin/busybox"
    entries += [symlink(f"tools/{name}", busybox) for name in _COMMANDS]
    entries.append(symlink("bin/sh", busybox))
    config = {"Env": ["PATH=/tools:/usr/bin"], "Cmd": ["sh", "-c", _SERVE]}
    return make_image(layer_tar(*entries), architecture=architecture.replace("armhf", "arm"), config=config)


@pytest.fixture(scope="module")
def web(cluster: MixedCluster) -> dict[str, str]:
    """The global service `web`, from the multi-platform image: its task ids by node."""
    cluster.pyswarm("network", "create", "--driver", "overlay", "shared")
    options = ("--mode", "global", "--init", "--network", "shared", "--publish", "8080:80", "--limit-memory", "64M")
    cluster.pyswarm("service", "create", "--detach", "--name", "web", *options, BOTH)
    return until("a task on each node", lambda: tasks if len(tasks := cluster.running_tasks("web")) == 2 else None)


def run_in(cluster: MixedCluster, task: str, script: str) -> str:
    return cluster.pyswarm("service", "exec", task, "sh", "-c", script).stdout


def test_the_package_is_for_arm64_and_its_c_extensions_load(cluster: MixedCluster):
    assert cluster.arm.check("dpkg-query", "--show", "--showformat=${Architecture}", "pyswarm") == "arm64"
    modules = ("agent_runtime.kernel._executor", "agent_runtime.kernel._unlocked", "manager.store._untrack")
    cluster.arm.check(PYTHON, "-c", "; ".join(f"import pyswarm.{module}" for module in modules))


def test_the_only_python_is_the_bundled_one_and_has_what_the_product_uses(cluster: MixedCluster):
    assert cluster.arm.shell("find /usr/bin -name 'python*'").split() == []
    assert cluster.arm.check(PYTHON, "-I", "-c", PRINT_MISSING, *used_stdlib_names()).split() == []


def test_the_bundled_restic_restores_what_it_has_saved(cluster: MixedCluster):
    cluster.arm.shell("""
        export RESTIC_REPOSITORY=/tmp/repository RESTIC_PASSWORD=test
        restic() { /opt/pyswarm/libexec/restic --quiet --no-cache "$@"; }
        restic init && restic backup /etc/passwd && restic dump latest /etc/passwd | cmp - /etc/passwd""")


@pytest.mark.parametrize("executor", ["native", "python"])
def test_the_executors_pass_their_conformance_cases(cluster: MixedCluster, executor: str):
    source = Path(executor_cases.__file__).read_text()
    script = f'printf %s "$0" > /tmp/cases.py; for case; do echo $case; {PYTHON} /tmp/cases.py $case {executor}; done'
    cluster.arm.check("sh", "-ec", script, source, *executor_cases.CASES)


def test_node_inspect_shows_each_architecture(cluster: MixedCluster):
    nodes = json.loads(cluster.pyswarm("node", "inspect", "m1", "arm").stdout)
    assert [node["Description"]["Platform"]["Architecture"] for node in nodes] == ["x86_64", "aarch64"]
    assert "linux/arm64" in cluster.pyswarm("node", "ls").stdout


def test_each_node_runs_its_own_variant_of_the_image(cluster: MixedCluster, web: dict[str, str]):
    assert {node: run_in(cluster, task, "cat /variant") for node, task in web.items()} == VARIANTS


@pytest.mark.usefixtures("web")
def test_the_logs_come_from_both_nodes(cluster: MixedCluster):
    def lines() -> list[str]:
        return sorted(cluster.pyswarm("service", "logs", "--raw", "web").stdout.splitlines())

    until("a line of each task", lambda: lines() == ["started on aarch64", "started on x86_64"])


def test_exec_has_a_terminal_and_an_exit_status(cluster: MixedCluster, web: dict[str, str]):
    done = cluster.pyswarm("service", "exec", "--tty", web["arm"], "sh", "-c", "tty; exit 7", check=False)
    assert (done.returncode, done.stdout.strip()) == (7, "/dev/pts/0")


def test_init_is_the_first_process_and_the_memory_limit_is_set(cluster: MixedCluster, web: dict[str, str]):
    first_process, memory_bytes = run_in(cluster, web["arm"], "cat /proc/1/comm /sys/fs/cgroup/memory.max").split()
    assert "init" in first_process
    assert int(memory_bytes) == 64 << 20


def test_seccomp_denies_a_user_namespace(cluster: MixedCluster, web: dict[str, str]):
    cluster.arm.check("unshare", "--user", "true")  # the kernel itself allows it
    output = run_in(cluster, web["arm"], "grep Seccomp: /proc/1/status; unshare -U true 2>&1 || true")
    assert output.split()[:2] == ["Seccomp:", "2"]
    assert "Operation not permitted" in output


@pytest.mark.parametrize("node", VARIANTS)
def test_the_overlay_network_reaches_both_tasks_by_name(cluster: MixedCluster, web: dict[str, str], node: str):
    variants = set()

    def has_reached_both() -> bool:
        variants.update(run_in(cluster, web[node], "for n in 1 2 3 4; do wget -qO- web; echo; done").split())
        return variants == set(VARIANTS.values())

    until(f"answers of both tasks on {node}", has_reached_both)


@pytest.mark.parametrize("node", VARIANTS)
@pytest.mark.usefixtures("web")
def test_the_published_port_of_each_node_reaches_both_tasks(cluster: MixedCluster, node: str):
    address = cluster.arm.address if node == "arm" else cluster.lab.host(node).address
    curl = cluster.lab.switch.command("curl", "--silent", "--max-time", "30", f"http://{address}:8080/")
    variants = set()

    def has_reached_both() -> bool:
        variants.update(subprocess.run(curl, capture_output=True, text=True, check=False).stdout.split())
        return variants == set(VARIANTS.values())

    until(f"answers of both tasks through {node}", has_reached_both)


def test_an_amd64_image_is_kept_off_the_arm_node(cluster: MixedCluster):
    cluster.pyswarm("service", "create", "--name", "amd64", "--mode", "global", AMD64_ONLY)
    assert [task["Node"] for task in cluster.tasks("amd64")] == ["m1"]
    cluster.pyswarm("service", "create", "--detach", "--name", "pinned", "--constraint=node.hostname==arm", AMD64_ONLY)
    assert "unsupported platform" in cluster.failed_task("pinned")["Error"]


def test_an_unresolved_amd64_image_fails_on_the_arm_node_with_the_reason(cluster: MixedCluster):
    options = ("--no-resolve-image", "--constraint=node.hostname==arm", "--restart-condition=none")
    cluster.pyswarm("service", "create", "--detach", "--name", "foreign", *options, AMD64_ONLY)
    assert "architecture" in cluster.failed_task("foreign")["Error"]


def test_a_32_bit_image_runs_on_the_arm_node_under_seccomp(cluster: MixedCluster):
    cluster.pyswarm("service", "create", "--detach", "--name", "armhf", "--restart-condition=none", ARMHF_ONLY)
    task = until("a task on the arm node", lambda: cluster.running_tasks("armhf").get("arm"))
    assert run_in(cluster, task, "cat /variant; echo; grep Seccomp: /proc/1/status").split() == [
        *("armhf", "Seccomp:", "2")
    ]


def test_an_image_that_is_pushed_to_the_cluster_reaches_both_nodes(cluster: MixedCluster):
    cluster.pyswarm("image", "load", "--input", str(cluster.lab.directory / "amd64.tar"))
    done = cluster.pyswarm("image", "push", "--cluster", "local.test/web:amd64")
    assert {"m1: Kept", "arm: Kept"} <= set(done.stdout.splitlines())


def test_init_forwards_a_signal_to_the_program(cluster: MixedCluster, web: dict[str, str]):
    cluster.pyswarm("service", "exec", "--detach", web["arm"], "sh", "-c", "kill -TERM 1")
    assert f"({128 + signal.SIGTERM})" in cluster.failed_task("web")["Error"]
