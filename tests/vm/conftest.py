"""Virtual machines with Debian, systemd and cgroup v2 alone, on which pyswarm is installed as the README describes."""

import compileall
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from lib.applications import postgres
from lib.images.oci_images import entry, layer_tar, make_image, oci_layout, symlink
from lib.vm import vm_image
from lib.vm.machine import Machine
from lib.vm.pair import CabledMachine, one_machine, two_machines
from lib.vm.storage_machine import StorageMachine
from lib.vm.uml_workarounds import install_uml_workarounds
from lib.vm.vm_node import ARCHIVE, ROOTFS, TOOL, TREE

from pyswarm.deploy.lab.images import BUSYBOX
from pyswarm.proto.packages import PACKAGES

collect_ignore = ["network_volumes"]  # test_network_volumes.py runs these in a guest

_COMMANDS = ("sh", "sleep", "cat", "echo", "id", "true", "mkdir", "chmod", "yes", "head", "httpd")
_MODULES = ("overlay", "bridge", "veth", "vxlan", "nft_chain_nat", "nft_masq", "nft_ct", "nft_compat")
_OF_THIS_MACHINE = sorted({TREE, Path(sys.base_prefix).resolve()} - {Path("/usr")})
"""The clone, and the Python it has."""


@pytest.fixture(scope="session")
def given() -> Iterator[Path]:
    """A folder with the image `TOOL`, and its files."""
    with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder:
        busybox = entry("bin/busybox", BUSYBOX.read_bytes(), mode=0o755)
        files = layer_tar(busybox, *(symlink(f"bin/{name}", "busybox") for name in _COMMANDS))
        Path(folder, "tool.tar").write_bytes(oci_layout((TOOL, make_image(files, config={"Env": ["PATH=/bin"]}))))
        Path(folder, "files.tar").write_bytes(files)
        yield Path(folder)


@pytest.fixture(scope="session")
def machine(given: Path) -> Iterator[Machine]:
    """One machine of user-mode Linux. It has a cluster of its own and the image `TOOL`."""
    disk = vm_image.debian()
    with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder:
        machine = Machine(disk, Path(folder))
        try:
            machine.switch_on()
            for shown in (given, *_OF_THIS_MACHINE):
                machine.show(shown)
            install_uml_workarounds(machine, given)
            _install(machine, given)
            machine.check("pyswarm", "init", "--advertise-addr", vm_image.ADDRESS)
            machine.check("pyswarm", "image", "load", "-i", ARCHIVE)
            yield machine
        finally:
            machine.cut_power()


@pytest.fixture(scope="module")
def pair(given: Path) -> Iterator[tuple[CabledMachine, CabledMachine]]:
    """Two machines with Debian's own kernel, which are in no cluster."""
    _compile_bytecode()
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder,
        two_machines(Path(folder), (given, *_OF_THIS_MACHINE)) as machines,
    ):
        with ThreadPoolExecutor() as threads:
            list(threads.map(partial(_install_and_warm, given=given), machines))
        yield machines


@pytest.fixture(scope="module")
def storage_machine(given: Path) -> Iterator[StorageMachine]:
    """One machine with Debian's own kernel, which is in no cluster. PostgreSQL's port is forwarded to it."""
    _compile_bytecode()
    with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder:
        shown = (given, *_OF_THIS_MACHINE)
        machine = StorageMachine(vm_image.debian(), Path(folder), shown=shown, guest_port=postgres.PORT)
        try:
            machine.switch_on()
            machine.configure()
            _install_and_warm(machine, given)
            yield machine
        finally:
            machine.cut_power()


@pytest.fixture(scope="module")
def small_machine(given: Path) -> Iterator[CabledMachine]:
    """One machine with Debian's own kernel, one CPU and 512 MiB, which is in no cluster."""
    _compile_bytecode()
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder,
        one_machine(Path(folder), (given, *_OF_THIS_MACHINE), memory="512M") as machine,
    ):
        _install_and_warm(machine, given)
        yield machine


@pytest.fixture(scope="module")
def lone_machine(given: Path) -> Iterator[CabledMachine]:
    """One machine with Debian's own kernel, which is in no cluster."""
    _compile_bytecode()
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder,
        one_machine(Path(folder), (given, *_OF_THIS_MACHINE)) as machine,
    ):
        _install_and_warm(machine, given)
        yield machine


def _compile_bytecode() -> None:
    for package in PACKAGES:
        compileall.compile_dir(TREE / package, quiet=1)  # the machines cannot store the bytecode that they compile


def _install_and_warm(machine: Machine, given: Path) -> None:
    """Reading the daemons' files and the kernel's modules for the first time takes longer than `join` waits."""
    _install(machine, given)
    modules = ", ".join(f"pyswarm.{package}.main" for package in ("cli", "manager", "worker", "agent_runtime"))
    machine.check(f"{TREE}/.venv/bin/python", "-c", f"import {modules}")
    machine.check("modprobe", "--all", *_MODULES)


def _install(machine: Machine, given: Path) -> None:
    """Follow the README's instructions for installing from a built clone."""
    machine.shell(f"""
        chmod o+x /root # Python may lie below it, and ordinary users get to it
        cp {given}/tool.tar {ARCHIVE}
        cp {given}/files.tar {ROOTFS}
        ln -s {TREE}/.venv/bin/pyswarm* /usr/local/bin/
        install -m 644 {TREE}/deploy/systemd/*.service /etc/systemd/system/
        systemctl daemon-reload
        systemctl --quiet enable pyswarmd""")
