"""Processes that pyswarmd starts keep the code that was installed when it started."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import pinned_code
from pyswarm.worker.supervisor.pinned_code import PinnedCode, restart_remedy
from pyswarm.worker.supervisor.processes import Process


class Node:
    """Its installation has one module, which prints the release."""

    def __init__(self, root: Path) -> None:
        self.paths = NodePaths(root)
        self.installation = root / "site/pyswarm"
        for package in ("proto", "worker"):
            (self.installation / package).mkdir(parents=True)
            (self.installation / package / "__init__.py").touch()
        (self.installation / "__init__.py").touch()
        self.install("1.0")

    def install(self, version: str) -> None:
        """Overwrites the files in place."""
        (self.installation / "worker/main.py").write_text(f"print({version!r})")
        (self.installation / "proto/_version.py").write_text(f'BUILT = "{version}"\n')

    def start_supervisor(self) -> PinnedCode:
        os.environ["PYTHONPATH"] = str(self.installation.parent)
        code = PinnedCode(self.paths, self.installation)
        code.pin(has_systemd=True)
        return code

    def version_of_new_process(self) -> str:
        return subprocess.check_output([sys.executable, "-SBm", "pyswarm.worker.main"], text=True, cwd="/").strip()

    def copies(self) -> list[str]:
        return sorted(copy.name.partition("_")[0] for copy in self.paths.code.glob("*"))

    @contextmanager
    def daemon(self, name: str) -> Iterator[None]:
        with subprocess.Popen(["sh", "-c", "echo; read _"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
            child.stdout.readline()
            Process.of(child.pid).write(self.paths.pid_file(name))
            yield


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setenv("PYTHONPATH", "")
    return Node(tmp_path)


def outdated(code: PinnedCode) -> str:
    code.check()
    return code.outdated


def test_new_processes_keep_the_version_until_pyswarmd_is_restarted(node: Node):
    code = node.start_supervisor()
    assert outdated(code) == ""
    node.install("2.0.1")
    assert node.version_of_new_process() == "1.0"
    assert outdated(code) == "the daemons run 1.0, but 2.0.1 is installed"

    code = node.start_supervisor()
    assert (node.version_of_new_process(), outdated(code), node.copies()) == ("2.0.1", "", ["2.0.1"])


def test_a_pull_without_a_build_is_noticed_but_new_bytecode_is_not(node: Node):
    code = node.start_supervisor()
    subprocess.run([sys.executable, "-Sm", "compileall", "-q", node.installation], check=True)
    assert outdated(code) == ""
    (node.installation / "worker/main.py").unlink()
    assert (
        outdated(code) == f"the daemons run 1.0, but the files in {node.installation} have changed since they started"
    )


@pytest.mark.long
def test_the_copy_has_valid_bytecode_data_files_and_programs(node: Node):
    (node.installation / "worker/init").write_text("data")
    (node.installation / "worker/init").chmod(0o755)
    subprocess.run([sys.executable, "-Sm", "compileall", "-q", node.installation], check=True)
    node.start_supervisor()
    (worker,) = node.paths.code.glob("*/pyswarm/worker")
    assert os.access(worker / "init", os.X_OK)
    trace = subprocess.run([sys.executable, "-SBvm", "pyswarm.worker.main"], capture_output=True, text=True, cwd="/")
    assert f"matches {worker}/main.py" in trace.stderr


def test_an_adopted_daemon_keeps_its_copy_and_is_reported(node: Node):
    node.start_supervisor()
    with node.daemon("pyswarm-manager"):
        node.install("2.0.1")
        code = node.start_supervisor()
        assert outdated(code) == "some daemons (pyswarm-manager) run 1.0, but 2.0.1 is installed"
        assert node.copies() == ["1.0", "2.0.1"]
    assert (outdated(code), node.copies()) == ("", ["2.0.1"])


def test_a_daemon_of_a_release_without_copies_is_reported(node: Node):
    with node.daemon("pyswarm-worker"):
        message = outdated(node.start_supervisor())
    assert message == "some daemons (pyswarm-worker) run an earlier release, but 1.0 is installed"


def test_no_restart_is_advised_for_the_daemon_that_a_restart_leaves_running(node: Node):
    node.start_supervisor()
    with node.daemon("pyswarm-floating"):
        node.install("2.0.1")
        assert (outdated(node.start_supervisor()), node.copies()) == ("", ["1.0", "2.0.1"])


def test_a_node_with_a_full_disk_runs_the_installation_and_copies_it_later(node: Node, monkeypatch: pytest.MonkeyPatch):
    with monkeypatch.context() as full_disk:
        full_disk.setattr(pinned_code, "FREE_BYTES_MIN", 1 << 60)
        code = node.start_supervisor()
    assert (node.version_of_new_process(), node.copies()) == ("1.0", [])
    assert (outdated(code), node.copies()) == ("", ["1.0"])


def test_a_deleted_copy_is_replaced_only_by_the_same_version(node: Node):
    code = node.start_supervisor()
    code.check()
    shutil.rmtree(node.paths.code)
    assert (outdated(code), node.copies()) == ("", ["1.0"])
    shutil.rmtree(node.paths.code)
    node.install("2.0.1")
    code.check()
    assert node.copies() == []


def test_a_copy_is_discarded_if_an_upgrade_overtakes_it(node: Node, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pinned_code, "_link_or_copy", lambda *_: node.install("2.0.1"))
    node.start_supervisor()
    assert node.copies() == []


def test_a_copy_is_reused_within_a_boot_but_not_after_one(node: Node, monkeypatch: pytest.MonkeyPatch):
    node.start_supervisor()
    (module,) = node.paths.code.glob("*/pyswarm/worker/main.py")
    module.write_text("print('torn by a power cut')")
    node.start_supervisor()
    assert node.version_of_new_process() == "torn by a power cut"
    monkeypatch.setattr(pinned_code, "boot_id", lambda: "next")
    node.start_supervisor()
    assert node.version_of_new_process() == "1.0"


def test_a_clone_is_built_before_it_is_restarted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    assert "run `systemctl restart pyswarmd`;" in restart_remedy(tmp_path, has_systemd=True)
    (tmp_path / "Makefile").touch()
    assert f"build VENV={sys.prefix}`. If that succeeds, run `kill " in restart_remedy(tmp_path, has_systemd=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path / ".venv"))
    steps = f"`make -C {tmp_path} build`. If that succeeds, run `{sys.executable} -P -m pyswarm.deploy.package.link`"
    assert steps in restart_remedy(tmp_path, has_systemd=True)
