"""Build an OCI image of real programs from the Debian packages that this machine has installed.

    image = debian_image(ImageRecipe(packages=("haproxy",), command=("/usr/sbin/haproxy", "-v")))
    reference = push_to_lab(lab, image, "haproxy:1")

The image has the packages' own files, the shared libraries that those need, and busybox for a shell. No maintainer
script runs, so users and directories are the recipe's to name.
Declare each package in `deploy/install-prerequisites.sh`.
"""

import io
import os
import subprocess
import tarfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, fields
from fnmatch import fnmatch
from functools import cache
from pathlib import Path, PurePosixPath

from lib.harness.declared_programs import declared_packages, installed_with
from lib.util.cache import cached, file_digests

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.images import BUSYBOX, Image, busybox_files, image_of_layer, shared_libraries, write_layout
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import REGISTRY, REGISTRY_PORT

_DOCUMENTATION = ("/usr/share/doc/*", "/usr/share/man/*", "/usr/share/locale/*", "/usr/share/lintian/*")


@dataclass(frozen=True)
class ImageRecipe:
    packages: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    """Single files of other packages, such as /usr/bin/flock."""
    exclude: tuple[str, ...] = ()
    """Patterns of the packages' files to leave out, with the libraries that only they need."""
    files: tuple[tuple[str, str], ...] = ()
    """Paths and contents of further files; one that begins with `#!` is executable."""
    user: str = ""
    """Runs the command and owns `directories`, with the id `USER_ID`. The default is root."""
    directories: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ("/bin/sh",)
    env: tuple[str, ...] = ("PATH=/usr/sbin:/usr/bin:/sbin:/bin",)
    stop_signal: str = "SIGTERM"


USER_ID = 999


@cache
def debian_image(recipe: ImageRecipe) -> Image:
    """Return the image, from the cache if possible. Raises LookupError for an undeclared package."""
    if missing := set(recipe.packages) - installed_with(declared_packages()):
        raise LookupError(f"{', '.join(sorted(missing))}: not installed, or not in deploy/install-prerequisites.sh")

    def build(folder: Path) -> None:
        for name, content in asdict(_build(recipe)).items():
            (folder / name).write_bytes(content)

    entry = cached("image", _inputs(recipe), build)
    return Image(**{field.name: (entry / field.name).read_bytes() for field in fields(Image)})


def push_to_lab(lab: Lab, image: Image, name: str) -> str:
    """Push the image to the lab's registry as `name`, a repository and tag, and return its reference."""
    archive = lab.directory / "debian-image.tar"
    write_layout(image, archive, "image")
    destination = f"docker://127.0.0.1:{REGISTRY_PORT}/{name}"
    copy = ("skopeo", "--insecure-policy", "copy", "--dest-tls-verify=false", f"oci-archive:{archive}", destination)
    _output(*lab.switch.command(*copy))
    archive.unlink()
    return f"{REGISTRY}/{name}"


def _inputs(recipe: ImageRecipe) -> object:
    """The versions of all installed packages count, because any of them may provide a library."""
    files = [str(BUSYBOX), *recipe.paths]
    files += sorted(shared_libraries(filter(_is_elf, files)))
    metadata = [(os.path.realpath(path), os.stat(path).st_mode) for path in files]
    return recipe, _output("dpkg-query", "--show"), metadata, file_digests([*files, __file__, images.__file__])


def _build(recipe: ImageRecipe) -> Image:
    listed = _output("dpkg-query", "--listfiles", *recipe.packages).splitlines() if recipe.packages else []
    excluded = (*_DOCUMENTATION, *recipe.exclude)
    paths = {path for path in listed if os.path.isfile(path) and not any(fnmatch(path, each) for each in excluded)}
    paths.update(recipe.paths)
    # With a relative RPATH, ldd spells one library in several ways, and dockerd refuses a layer that has a file twice.
    paths.update(map(os.path.normpath, shared_libraries(filter(_is_elf, paths))))
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", format=tarfile.PAX_FORMAT) as tar:
        entries = {entry.name: (entry, content) for entry, content in _entries(recipe, paths)}
        for name in sorted({str(parent) for path in entries for parent in PurePosixPath(path).parents[:-1]}):
            entries.setdefault(name, (_entry(name, tarfile.DIRTYPE, 0o755), b""))
        for name in sorted(entries):
            entry, content = entries[name]
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    config = {"Cmd": recipe.command, "Env": recipe.env, "User": recipe.user, "StopSignal": recipe.stop_signal}
    if recipe.entrypoint:
        config["Entrypoint"] = recipe.entrypoint
    if recipe.volumes:
        config["Volumes"] = {path: {} for path in recipe.volumes}
    return image_of_layer(archive.getvalue(), config, compression_level=1)


def _entries(recipe: ImageRecipe, paths: set[str]) -> Iterator[tuple[tarfile.TarInfo, bytes]]:
    """Yield the image's entries; a later one replaces an earlier one of the same name."""
    for name, content in busybox_files().items():
        if isinstance(content, str):
            yield _entry(name, tarfile.SYMTYPE, 0o777, link=content), b""
        else:
            yield _entry(name, tarfile.REGTYPE, 0o755), content
    for path in paths:
        target = os.path.realpath(path)
        if target != path and target in paths:
            yield _entry(path, tarfile.SYMTYPE, 0o777, link=target), b""
        else:
            yield _entry(path, tarfile.REGTYPE, os.stat(path).st_mode & 0o777), Path(path).read_bytes()
    yield _entry("tmp", tarfile.DIRTYPE, 0o1777), b""
    for directory in recipe.directories:
        entry = _entry(directory, tarfile.DIRTYPE, 0o700)
        entry.uid = entry.gid = USER_ID if recipe.user else 0
        yield entry, b""
    users = {"root": 0} | ({recipe.user: USER_ID} if recipe.user else {})
    passwd = "".join(f"{name}:x:{id}:{id}::/:/bin/sh\n" for name, id in users.items())
    group = "".join(f"{name}:x:{id}:\n" for name, id in users.items())
    for path, text in (("/etc/passwd", passwd), ("/etc/group", group), *recipe.files):
        yield _entry(path, tarfile.REGTYPE, 0o755 if text.startswith("#!") else 0o644), text.encode()


def _entry(path: str, kind: bytes, mode: int, *, link: str = "") -> tarfile.TarInfo:
    entry = tarfile.TarInfo(path.lstrip("/"))
    entry.type, entry.mode, entry.linkname = kind, mode, link
    return entry


def _is_elf(path: str) -> bool:
    with open(path, "rb") as file:
        return file.read(4) == b"\x7fELF"


def _output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout
