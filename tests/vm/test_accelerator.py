"""The choice between KVM and emulation. No machine is booted: shell scripts stand in for QEMU."""

import os
from dataclasses import replace
from pathlib import Path

import pytest
from lib.util.cache import CACHE_VARIABLE
from lib.util.timeouts import TIMEOUT_SECONDS
from lib.vm import accelerator
from lib.vm.accelerator import ACCELERATOR_VARIABLE, AMD64, ARM64, Guest, KvmHost, boots_kernel, choose_accelerator

pytestmark = pytest.mark.long

INTEL = KvmHost(architecture="x86_64", can_open_kvm=True, cpuinfo="flags\t\t: fpu vmx sse2\n")
AMD = replace(INTEL, cpuinfo="flags\t\t: fpu svm sse2\n")
PVM = replace(INTEL, cpuinfo="flags\t\t: fpu hypervisor svm_lock\n")
ARM = KvmHost(architecture="aarch64", can_open_kvm=True, cpuinfo="Features\t: fp asimd\n")
PANIC = "Kernel panic - not syncing: VFS: Unable to mount root fs on unknown-block(0,0)"


def no_trial() -> bool:
    pytest.fail("this choice needs no trial")


@pytest.mark.parametrize(("guest", "host"), [(AMD64, INTEL), (AMD64, AMD), (ARM64, ARM)])
def test_the_trial_decides_on_a_host_with_hardware_virtualization(guest: Guest, host: KvmHost):
    assert choose_accelerator(guest, host, forced="", trial=lambda: True) == "kvm"
    assert choose_accelerator(guest, host, forced="", trial=lambda: False) == "tcg"


@pytest.mark.parametrize(
    ("guest", "host", "forced", "expected"),
    [
        pytest.param(AMD64, PVM, "", "tcg", id="no hardware virtualization"),
        pytest.param(AMD64, replace(INTEL, can_open_kvm=False), "", "tcg", id="no access"),
        pytest.param(ARM64, INTEL, "", "tcg", id="another architecture"),
        pytest.param(ARM64, INTEL, "kvm", "tcg", id="another architecture, forced"),
        pytest.param(AMD64, INTEL, "tcg", "tcg", id="emulation forced"),
        pytest.param(AMD64, PVM, "kvm", "kvm", id="KVM forced"),
    ],
)
def test_clear_cases_are_decided_without_a_trial(guest: Guest, host: KvmHost, forced: str, expected: str):
    assert choose_accelerator(guest, host, forced=forced, trial=no_trial) == expected


def test_an_unknown_accelerator_is_refused():
    with pytest.raises(ValueError, match="PYSWARM_VM_ACCEL is 'xen': set it to kvm or tcg"):
        choose_accelerator(AMD64, INTEL, forced="xen", trial=no_trial)


def test_forced_emulation_names_the_guests_own_processor(monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    monkeypatch.setenv(ACCELERATOR_VARIABLE, "tcg")
    command = accelerator.qemu_command(ARM64, tmp_path / "kernel")
    assert command[0] == "qemu-system-aarch64"
    assert command[-6:] == ["-machine", "virt", "-accel", "tcg", "-cpu", "cortex-a72"]


def test_a_trial_that_hangs_fails_at_its_timeout():
    assert not boots_kernel(["tail", "-f", "/dev/null"], timeout_seconds=0.05)


@pytest.mark.parametrize(
    ("console", "has_passed"), [(PANIC, True), ("Kernel panic - not syncing: Attempted to kill the idle task!", False)]
)
def test_a_trial_runs_once_and_passes_only_if_the_kernel_looks_for_its_root(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, console: str, has_passed: bool
):
    qemu = tmp_path / AMD64.qemu
    qemu.write_text(f'#!/bin/sh\necho "$*" >> {tmp_path}/calls\necho "{console}"\n')
    qemu.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setenv(CACHE_VARIABLE, str(tmp_path / "cache"))
    monkeypatch.setattr(accelerator, "TRIAL_SECONDS", TIMEOUT_SECONDS)
    assert [accelerator._cached_trial(AMD64, tmp_path / "kernel") for _ in range(2)] == [has_passed] * 2
    (call,) = (tmp_path / "calls").read_text().splitlines()
    assert "-accel kvm -cpu host" in call
