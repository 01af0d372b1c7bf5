"""The effect of each image config field and each rule of the layer format: one test per row of the docs page."""

import io
import json
import os
import re
import signal
import stat
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import pytest
from lib.images.oci_images import digest_of, entry, folder, hard_link, layer_tar, symlink

from pyswarm.agent_runtime.bundle import build, users
from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.image.config import normalised, read_config
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.agent_runtime.image.manifest import chain_ids, diff_ids
from pyswarm.agent_runtime.kernel import capabilities, mounts
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

PAGE = Path(__file__).parents[3] / "docs/contributing/image-formats.md"
HOST = HostInfo(frozenset(capabilities.NAMES), 20000, "pyswarm", cgroup_v2=False)
Member = tuple[tarfile.TarInfo, bytes]


def config_of(settings: dict[str, Any] | None = None, **fields: Any) -> dict[str, Any]:
    document = {"os": "linux", "architecture": "amd64", "config": settings, "rootfs": {"type": "layers"}} | fields
    return read_config(json.dumps(document).encode(), "web")


def started(settings: dict[str, Any], **asked: Any) -> Any:
    """Return the process of a container of an image with these settings."""
    image = config_of(settings)["config"]
    return build.build("task1", pb.ContainerConfig(image="web", **asked), {"Cmd": ["sh"], **image}, HOST).process


def user_of(name: str) -> tuple[int, int]:
    found = users.resolve(
        config_of({"User": name})["config"]["User"], "app:x:1000:50::/home/app:/bin/sh\n", "web:x:7:\n"
    )
    return found.user.uid, found.user.gid


def labels(of_image: Any, **own: str) -> dict[str, str]:
    """Return a container's labels as they are reported."""
    created = Created(1.0, "sha256:0", (), config_of({"Labels": of_image})["config"])
    return dict(
        ContainerRecord("task1", pb.ContainerConfig(image="web", labels=own), created).to_message().config.labels
    )


def stop_signal(name: str) -> int:
    image = config_of({"StopSignal": name})["config"]
    return ContainerRecord("task1", pb.ContainerConfig(image="web"), Created(1.0, "sha256:0", (), image)).stop_signal


PORTS: dict[str, dict[str, str]] = {"80/tcp": {}}
CONFIG = [
    pytest.param(lambda: user_of("app"), (1000, 50), id="`User`"),
    pytest.param(lambda: user_of("app:web"), (1000, 7), id="`User`: a name and a group"),
    pytest.param(lambda: user_of("5:6"), (5, 6), id="`User`: numbers"),
    pytest.param(lambda: started({"Env": ["A=1", "B=2"]}, env=["B=3"]).env[-2:], ("A=1", "B=3"), id="`Env`"),
    pytest.param(lambda: started({"Env": None}).args, ("sh",), id="`null`"),
    pytest.param(lambda: config_of(None)["config"], {}, id="`null`: no settings at all"),
    pytest.param(lambda: diff_ids(config_of(rootfs={"diff_ids": None}), ""), [], id="`null`: no layers"),
    pytest.param(lambda: config_of({"Labels": None})["config"], {"Labels": {}}, id="`null`: no labels"),
    pytest.param(
        lambda: started({"Entrypoint": ["/run"], "Cmd": ["a"]}).args, ("/run", "a"), id="`Entrypoint`, `Cmd`"
    ),
    pytest.param(
        lambda: started({"Entrypoint": "/run", "Cmd": ""}).args, ("/run",), id="`Entrypoint`, `Cmd`: a text for a list"
    ),
    pytest.param(lambda: started({"WorkingDir": "/srv"}).cwd, "/srv", id="`WorkingDir`"),
    pytest.param(lambda: started({"WorkingDir": ""}).cwd, "/", id="`WorkingDir`: none"),
    pytest.param(lambda: started({"Memory": 1, "CpuShares": 3}), started({}), id="`Memory`, `MemorySwap`, `CpuShares`"),
    pytest.param(lambda: started({"ArgsEscaped": True, "OnBuild": ["x"]}), started({}), id="`ArgsEscaped`, `OnBuild`"),
    pytest.param(lambda: labels({"a": "b", "c": None}, a="own"), {"a": "own", "c": ""}, id="`Labels`"),
    pytest.param(lambda: labels({"pyswarm.task": "x"}), {}, id="`Labels`: not whose a container is"),
    pytest.param(lambda: config_of({"ExposedPorts": PORTS})["config"]["ExposedPorts"], PORTS, id="`ExposedPorts`"),
    pytest.param(lambda: stop_signal("SIGQUIT"), signal.SIGQUIT, id="`StopSignal`"),
    pytest.param(lambda: stop_signal("SIGCAKE"), signal.SIGTERM, id="`StopSignal`: an unknown one"),
    pytest.param(lambda: config_of(author="me")["author"], "me", id="`created`, `author`"),
    pytest.param(lambda: config_of(extra=1)["extra"], 1, id="members nobody knows"),
    pytest.param(lambda: len(config_of(history=None)["history"]), 0, id="`history`"),
]  # fmt: skip


@pytest.mark.parametrize(("get_value", "expected"), CONFIG)
def test_each_config_field_takes_effect(get_value: Any, expected: Any) -> None:
    assert get_value() == expected


REFUSED = [
    pytest.param({"config": {"Env": {"A": "1"}}}, InvalidArgument, "`Env` is not a list", id="members of other kinds"),
    pytest.param(
        {"config": {"User": 5}}, InvalidArgument, "`User` is not a string", id="members of other kinds: texts"
    ),
    pytest.param({"rootfs": {"type": "cake"}}, InvalidArgument, "unknown type 'cake'", id="`rootfs`"),
    pytest.param({"rootfs": None}, InvalidArgument, "`rootfs`", id="`rootfs`: none"),
    pytest.param({"os": "windows"}, FailedPrecondition, "built for windows", id="`os`"),
]  # fmt: skip


@pytest.mark.parametrize(("members", "error", "words"), REFUSED)
def test_an_invalid_config_is_rejected_when_the_image_is_added(
    members: dict[str, Any], error: type[Exception], words: str
) -> None:
    with pytest.raises(error, match=re.escape(words)):
        config_of(**members)


def test_a_stored_image_is_readable_even_with_an_invalid_config() -> None:
    """It was added by a version that did not validate configs."""
    assert normalised({"config": {"Env": {"A": 1}, "User": 5}, "rootfs": []})["config"] == {"Env": [], "User": ""}


CAPABILITY = bytes.fromhex("0100000200040000000000000000000000000000").decode("utf-8", "surrogateescape")


def gnu(*fields: Member) -> bytes:
    """Return a layer whose long names stand in GNU's own headers."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for info, content in fields:
            tar.addfile(info, io.BytesIO(content))
    return out.getvalue()


def sparse(form: str) -> bytes:
    """Return what GNU tar makes of a file of 64 kB of which only the last byte was written."""
    with tempfile.TemporaryDirectory() as place:
        with open(f"{place}/s", "wb") as file:
            file.seek((1 << 16) - 1)
            file.write(b"x")
        command = ["tar", "-C", place, "--sparse", f"--format={form}", "--owner=0", "--mode=644", "-c", "s"]
        return subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout


def with_global_header() -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT, pax_headers={"comment": "a commit"}) as tar:
        tar.addfile(entry("f")[0])
    return out.getvalue()


def device(name: str, major: int, minor: int) -> Member:
    made = entry(name, kind=tarfile.CHRTYPE, mode=0o620, owner=(0, 5))
    made[0].devmajor, made[0].devminor = major, minor
    return made


LONG = "d" * 120 + "/" + "f" * 120
NOTE = {"SCHILY.xattr.user.n": "v"}
HOME = [folder("tmp", 0o1777), folder("home"), folder("home/app", 0o750, owner=(1000, 1000), mtime=1e9)]
LAYERS: list[Any] = [
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry("tmp/foo"), entry("home/app/x"))],
        {"tmp": "drwxrwxrwt 0:0", "home/app": "drwxr-x--- 1000:1000 @1000000000", "tmp/foo": "-rw-r--r-- 0:0 ''"},
        id="directories without an entry",
    ),
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry("home/.wh.app"), entry("home/app/x"))],
        {"home/app": "drwxr-xr-x 0:0"},
        id="directories without an entry: after a whiteout they are new",
    ),
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry("home/app/x"), entry("home/.wh.app"))],
        {"home/app": "drwxr-xr-x 0:0", "home/app/x": "-rw-r--r-- 0:0 ''"},
        id="directories without an entry: so they are before one",
    ),
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry(".wh.home")), layer_tar(entry("home/app/x"))],
        {"home/app": "drwxr-xr-x 0:0"},
        id="directories without an entry: nor what a layer between has removed",
    ),
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry("home/app/x"), entry("home/app/.wh..wh..opq"))],
        {"home/app": "drwxr-x--- 1000:1000 @1000000000"},
        id="directories without an entry: opaque ones are the same directory",
    ),
    pytest.param(
        [layer_tar(*HOME), layer_tar(entry("home/.wh..wh..opq"), entry("home/app/x"))],
        {"home": "drwxr-xr-x 0:0", "home/app": "drwxr-xr-x 0:0"},
        id="directories without an entry: what is in opaque ones is new",
    ),
    pytest.param(
        [layer_tar(folder("d", headers=NOTE)), layer_tar(entry("d/e/f")), layer_tar(entry("d/e/g"))],
        {"d": "drwxr-xr-x 0:0 user.n=v", "d/e/f": "-rw-r--r-- 0:0 ''"},
        id="directories without an entry: attributes, through several layers",
    ),
    pytest.param(
        [layer_tar(folder("d", 0o700, owner=(1, 1))), layer_tar(folder("d", 0o755, owner=(2, 2)))],
        {"d": "drwxr-xr-x 2:2"},
        id="a directory over a directory",
    ),
    pytest.param(
        [layer_tar(folder("d"), entry("d/f"), entry("x")), layer_tar(entry("d", b"f"), folder("x"))],
        {"d": "-rw-r--r-- 0:0 'f'", "x": "drwxr-xr-x 0:0", "d/f": None},
        id="anything else over anything else",
    ),
    pytest.param(
        [layer_tar(entry("d/a"), entry("d/b")), layer_tar(entry("d/.wh.a"))],
        {"d/a": None, "d/b": "-rw-r--r-- 0:0 ''", "d/.wh.a": None},
        id="whiteouts",
    ),
    pytest.param(
        [layer_tar(entry("d/a")), layer_tar(entry("d/a", b"new"), entry("d/.wh.a"))],
        {"d/a": "-rw-r--r-- 0:0 'new'"},
        id="whiteouts: of lower layers only",
    ),
    pytest.param(
        [layer_tar(entry("d/a")), layer_tar(entry("d/b"), entry("d/.wh..wh..opq"))],
        {"d/a": None, "d/b": "-rw-r--r-- 0:0 ''", "d/.wh..wh..opq": None},
        id="opaque whiteouts",
    ),
    pytest.param(
        [layer_tar(entry(".wh..wh.plnk/9.1", b"x"), hard_link("a", ".wh..wh.plnk/9.1"), entry(".wh..wh.aufs"))],
        {"a": "-rw-r--r-- 0:0 'x'", ".wh..wh.plnk": None, ".wh..wh.aufs": None},
        id="notes of AUFS",
    ),
    pytest.param(
        [layer_tar(entry("a", b"x"), hard_link("b", "a"), hard_link("c", "./b"))],
        {"c": "-rw-r--r-- 0:0 'x' 3 names"},
        id="hard links",
    ),
    pytest.param(
        [layer_tar(symlink("l", "/nowhere"), symlink("m", "../x"))],
        {"l": "lrwxrwxrwx 0:0 -> /nowhere", "m": "lrwxrwxrwx 0:0 -> ../x"},
        id="symbolic links",
    ),
    pytest.param(
        [layer_tar(device("tty", 5, 0), entry("pipe", kind=tarfile.FIFOTYPE, mode=0o600))],
        {"tty": "crw--w---- 0:5 5,0", "pipe": "prw------- 0:0"},
        id="devices and pipes",
    ),
    pytest.param(
        [layer_tar(entry("a", b"x")), layer_tar(device("a", 0, 0))], {"a": None}, id="the device 0:0"
    ),
    pytest.param(
        [layer_tar(entry("s", mode=0o4755, owner=(10, 20)))], {"s": "-rwsr-xr-x 10:20 ''"}, id="owners and modes"
    ),
    pytest.param(
        [layer_tar(entry("a", mtime=-5), entry("b", headers={"mtime": "1700000000.123456789"}))],
        {"a": "-rw-r--r-- 0:0 '' @-5", "b": "-rw-r--r-- 0:0 '' @1700000000.123456789"},
        id="times",
    ),
    pytest.param(
        [layer_tar(entry("a", headers={"SCHILY.xattr.security.capability": CAPABILITY, **NOTE}))],
        {"a": f"-rw-r--r-- 0:0 '' security.capability={CAPABILITY} user.n=v"},
        id="extended attributes",
    ),
    pytest.param(
        [layer_tar(entry("a")), layer_tar(folder("d", headers={"SCHILY.xattr.trusted.overlay.opaque": "y"}))],
        {"d": "drwxr-xr-x 0:0"},
        id="extended attributes: those of overlayfs",
    ),
    pytest.param(
        [layer_tar(entry(LONG), entry("ä/\udcff"))],
        dict.fromkeys((LONG, "ä/\udcff"), "-rw-r--r-- 0:0 ''"),
        id="PAX headers",
    ),
    pytest.param([with_global_header()], {"f": "-rw-r--r-- 0:0 ''"}, id="PAX headers: global ones"),
    pytest.param(
        [gnu(entry(LONG, b"x"), symlink("l", LONG))],
        {LONG: "-rw-r--r-- 0:0 'x'", "l": f"lrwxrwxrwx 0:0 -> {LONG}"},
        id="GNU headers",
    ),
    pytest.param(
        [sparse("gnu")], {"s": f"-rw-r--r-- 0:0 {chr(0) * ((1 << 16) - 1) + 'x'!r}"}, id="GNU headers: sparse files"
    ),
    pytest.param(
        [sparse("posix")], {"s": f"-rw-r--r-- 0:0 {chr(0) * ((1 << 16) - 1) + 'x'!r}"}, id="PAX headers: sparse files"
    ),
    pytest.param(
        [layer_tar(entry("./a"), entry("/b"), entry("../c"), entry("d//./e"))],
        dict.fromkeys(("a", "b", "c", "d/e"), "-rw-r--r-- 0:0 ''"),
        id="names",
    ),
    pytest.param([layer_tar(entry("a"), entry("./a", b"2"))], {"a": "-rw-r--r-- 0:0 '2'"}, id="names that come twice"),
]  # fmt: skip


def describe(path: Path, wanted: str) -> str | None:
    """Describe a file as `ls` would, with the further details that `wanted` mentions."""
    try:
        found = path.lstat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    words = [stat.filemode(found.st_mode), f"{found.st_uid}:{found.st_gid}"]
    if stat.S_ISREG(found.st_mode):
        words += [repr(path.read_text()), *([f"{found.st_nlink} names"] if found.st_nlink > 1 else [])]
    elif stat.S_ISLNK(found.st_mode):
        words += ["->", os.readlink(path)]
    elif stat.S_ISCHR(found.st_mode):
        words.append(f"{os.major(found.st_rdev)},{os.minor(found.st_rdev)}")
    if "@" in wanted:
        seconds, rest = divmod(found.st_mtime_ns, 10**9)
        words.append(f"@{seconds}" + (f".{rest}" if rest else ""))
    for name in sorted(os.listxattr(path, follow_symlinks=False)):
        if not name.startswith("trusted."):
            words.append(f"{name}={os.getxattr(path, name).decode('utf-8', 'surrogateescape')}")
    return " ".join(words)


@pytest.mark.kernel
@pytest.mark.parametrize(("tars", "expected"), LAYERS)
def test_layers_produce_the_expected_files_in_a_container(
    tmp_path: Path, tars: list[bytes], expected: dict[str, str | None]
) -> None:
    store, blob = LayerStore(tmp_path / "layers"), tmp_path / "blob"
    chains = chain_ids([digest_of(tar) for tar in tars])
    for position, tar in enumerate(tars):
        blob.write_bytes(tar)
        store.unpack(blob, digest_of(tar), chains[position], chains[:position])
        assert b"".join(store.archive(chains[position], digest_of(tar))) == tar, "it can be pushed and saved"
    for name in ("upper", "work", "at"):
        (tmp_path / name).mkdir()

    tree = mounts.overlay(
        [store.path(chain) for chain in chains], tmp_path / "upper", tmp_path / "work", at=tmp_path / "at"
    )
    try:
        root = Path(f"/proc/self/fd/{tree}")
        assert {name: describe(root / name, wanted or "") for name, wanted in expected.items()} == expected
    finally:
        os.close(tree)


BAD_LAYERS = [
    pytest.param(layer_tar(hard_link("b", "a")), "not in the layer", id="hard links: to a file of another layer"),
    pytest.param(layer_tar(entry("a", kind=b"V")), "unknown tar entry type", id="entries of other kinds"),
    pytest.param(layer_tar(entry("a"))[:512] + b"x" * 1024, "header", id="broken headers"),
]


@pytest.mark.parametrize(("tar", "words"), BAD_LAYERS)
@pytest.mark.kernel
def test_forbidden_layer_entries_are_refused(tmp_path: Path, tar: bytes, words: str) -> None:
    (tmp_path / "blob").write_bytes(tar)
    with pytest.raises(BadLayer, match=words):
        LayerStore(tmp_path / "layers").unpack(tmp_path / "blob", digest_of(tar), digest_of(tar))


@pytest.mark.kernel
def test_the_root_directory_inherits_from_the_layer_below(tmp_path: Path) -> None:
    tars = layer_tar(folder(".", 0o711, owner=(5, 6))), layer_tar(entry("a"))
    store, chains = LayerStore(tmp_path / "layers"), chain_ids(list(map(digest_of, tars)))
    for position, tar in enumerate(tars):
        (tmp_path / "blob").write_bytes(tar)
        store.unpack(tmp_path / "blob", digest_of(tar), chains[position], chains[:position])
    assert describe(store.path(chains[1]), "") == "drwx--x--x 5:6"


TESTED_ELSEWHERE = {
    "`Volumes`": "container/test_volumes.py",
    "`Healthcheck`": "image/test_load_and_remove.py",
    "`Shell`": "image/test_load_and_remove.py",
    "`architecture`, `variant`": "image/test_platforms.py",
}


def test_each_row_of_the_page_has_its_test() -> None:
    rules = PAGE.read_text().partition("## What an image's config says")[2].splitlines()
    rows = [line.split(" | ")[0].removeprefix("| ") for line in rules if line.startswith("| ")]
    tested = {str(case.id).partition(": ")[0] for case in (*CONFIG, *REFUSED, *LAYERS, *BAD_LAYERS)}
    assert {*rows} - {"member", "rule"} == tested | {*TESTED_ELSEWHERE}
    assert [name for name in TESTED_ELSEWHERE.values() if not (Path(__file__).parents[1] / name).exists()] == []
