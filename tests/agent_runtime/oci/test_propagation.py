"""Mount propagation into and out of a container, as seen from inside it."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.runtime.oci_command import Config, OciCommand, oci_command

from pyswarm.common.procfs import parse_mountinfo

pytestmark = [pytest.mark.kernel, pytest.mark.long]

_SHARED_SOURCE = """
mount -t tmpfs outer "$0" && mkdir "$0/in" && mount --make-shared "$0" && mount -t tmpfs inner "$0/in" && exec "$@"
"""
"""As systemd leaves the machine's mounts: what is mounted below a shared one is shared as well."""


@pytest.fixture
def source(tmp_path: Path) -> Path:
    folder = tmp_path / "source"
    folder.mkdir()
    return folder


@pytest.fixture
def beside(tmp_path: Path, layer: Path, source: Path) -> Iterator[OciCommand]:
    """A command line to which `source` is a shared mount with another one in it."""
    command = ("unshare", "--mount", "sh", "-c", _SHARED_SOURCE, str(source))
    with oci_command(tmp_path, layer, prefix=command) as oci:
        yield oci


def _shown(mountinfo: str) -> dict[str, set[str]]:
    """Return the kinds of propagation by mount point, with the numbers of their groups left out."""
    mounts = parse_mountinfo(mountinfo.encode())
    return {mount.mount_point: {field.partition(":")[0] for field in mount.optional_fields} for mount in mounts}


@pytest.mark.parametrize(("option", "outer", "inner"), [
    ("", set(), set()), ("private", set(), set()), ("rprivate", set(), set()),
    ("slave", {"master"}, {"master"}), ("rslave", {"master"}, {"master"}),
    ("shared", {"shared"}, {"shared"}), ("rshared", {"shared"}, {"shared"}),
    ("unbindable", {"unbindable"}, set()), ("runbindable", {"unbindable"}, {"unbindable"}),
])  # fmt: skip
def test_a_bind_mount_and_what_is_mounted_in_it(
    beside: OciCommand, source: Path, option: str, outer: set[str], inner: set[str]
) -> None:
    def edit(config: Config) -> None:
        options = ["rbind", option] if option else ["rbind"]
        config["mounts"].append({"destination": "/tmp", "source": str(source), "options": options})

    shown = _shown(beside.output("a", "cat /proc/self/mountinfo", edit))
    assert (shown["/tmp"], shown["/tmp/in"]) == (outer, inner)


@pytest.mark.parametrize("of_root", ["rshared", "rslave", "rprivate"])
def test_a_mounts_propagation_is_independent_of_the_rootfs_propagation(
    beside: OciCommand, source: Path, of_root: str
) -> None:
    def edit(config: Config) -> None:
        config["linux"]["rootfsPropagation"] = of_root
        for option in ("rshared", "rprivate"):
            config["mounts"].append(
                {"destination": f"/tmp/{option}", "source": str(source), "options": ["rbind", option]}
            )
        config["mounts"].append({"destination": "/mnt", "type": "tmpfs", "source": "x", "options": ["shared"]})
        config["root"]["readonly"] = False

    shown = _shown(beside.output("a", "cat /proc/self/mountinfo", edit))
    assert "shared" in shown["/tmp/rshared"] & shown["/tmp/rshared/in"] & shown["/mnt"]
    assert shown["/tmp/rprivate"] == shown["/tmp/rprivate/in"] == set()


def test_a_mount_namespace_that_was_made_for_the_container_is_joined(oci: OciCommand, tmp_path: Path) -> None:
    """Its maker may have mounted there, and nowhere else, what the container is to have."""
    rootfs, name = tmp_path / "rootfs", "made-for-it"
    rootfs.mkdir()
    script = (
        f"mount -t tmpfs x {rootfs} && cp -a {oci.layer}/. {rootfs} && echo {name} > {rootfs}/here && echo && read go"
    )
    command = ["unshare", "--mount", "sh", "-ec", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as maker:
        assert maker.stdout is not None
        assert maker.stdout.readline()
        made = f"/proc/{maker.pid}/ns/mnt"

        def edit(config: Config) -> None:
            config["root"]["path"] = str(rootfs)
            next(each for each in config["linux"]["namespaces"] if each["type"] == "mount")["path"] = made

        done = oci.run("a", "/bin/sh", "-c", "cat /here; readlink /proc/self/ns/mnt; cat /proc/timer_list", edit=edit)
        assert (done.stdout.split(), done.stderr) == ([name, os.readlink(made)], "")
        maker.communicate()


def test_the_machines_own_mount_namespace_is_not_joined(oci: OciCommand) -> None:
    def edit(config: Config) -> None:
        next(each for each in config["linux"]["namespaces"] if each["type"] == "mount")["path"] = "/proc/self/ns/mnt"

    stderr = oci.run("a", "/bin/true", edit=edit).stderr
    assert "].path: is the host's mount namespace: the host's root would be replaced" in stderr
