"""Build the lab's images without any container tool, and push them to a registry.

   python -m pyswarm.deploy.lab.images build-web --version 1 --out web.tar --tag web:1 --push http://127.0.0.1:5000

Each image is one layer: Debian's busybox with its applet links, and a small site, or Debian's HAProxy or Redis.
The same input gives the same bytes, hence the same digests.
"""

import argparse
import gzip
import hashlib
import io
import json
import platform
import re
import subprocess
import sys
import tarfile
import urllib.error
import urllib.request
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyswarm.common import set_up_process
from pyswarm.common.heartbeat_timing import STARTUP_SECONDS_MAX
from pyswarm.common.interpreter import python_command
from pyswarm.common.values.system_packages import install_advice

UNPACKED = Path("/var/cache/pyswarm-unpacked")
"""Where deploy/install-prerequisites.sh unpacks a package whose installation could remove another."""


def _installed(name: str, usual_directory: str) -> Path:
    """Distributions disagree on bin and sbin. For a program that is in neither, return its usual path."""
    paths = [Path(directory, name) for directory in (usual_directory, "/usr/bin", "/usr/sbin")]
    return next(filter(Path.exists, paths), paths[0])


BUSYBOX = next(UNPACKED.glob("busybox-static/**/bin/busybox"), _installed("busybox", "/bin"))
HAPROXY = _installed("haproxy", "/usr/sbin")
REDIS = Path("/usr/bin/redis-server")
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
CONFIG_TYPE = "application/vnd.oci.image.config.v1+json"
LAYER_TYPE = "application/vnd.oci.image.layer.v1.tar+gzip"

_LIBRARY = re.compile(r"^\t(?:\S+ => )?(/\S+) \(0x", re.MULTILINE)
_ENTRY = """\
#!/bin/sh
# Serve three pages. The trap is needed because PID 1 of a container ignores SIGTERM by default.
trap 'kill $server 2>/dev/null; exit 0' TERM INT
address=$(ip -4 -o addr show dev eth0 2>/dev/null | awk '{print $4}' | cut -d/ -f1)
mkdir -p /tmp/site
printf '%s' '{version}' > /tmp/site/version
echo ok > /tmp/site/health
printf '<h1>pyswarm</h1>\\n<p>image version %s, served by %s at %s</p>\\n' '{version}' "$(hostname)" "$address" \\
  > /tmp/site/index.html
echo "web {version} serving on $(hostname) at $address"
httpd -f -p 80 -h /tmp/site &
server=$!
wait $server
"""


@dataclass(frozen=True)
class Image:
    """An image in memory: its manifest, config and single compressed layer."""

    manifest: bytes
    config: bytes
    layer: bytes

    @property
    def digest(self) -> str:
        return _digest(self.manifest)


def busybox_files() -> dict[str, bytes | str]:
    """Return busybox, its libraries if any, and a link for each applet. Raises RuntimeError naming the package."""
    if not BUSYBOX.exists():
        raise RuntimeError(f"busybox is not installed; run {install_advice('busybox-static')} as root")
    applets = subprocess.run([str(BUSYBOX), "--list"], capture_output=True, text=True, check=True).stdout.split()
    files: dict[str, bytes | str] = {"bin/busybox": BUSYBOX.read_bytes()}
    files |= {path.lstrip("/"): Path(path).read_bytes() for path in shared_libraries([str(BUSYBOX)])}
    return files | {f"bin/{name}": "/bin/busybox" for name in applets if name != "busybox"}


def web_image(version: str) -> Image:
    """Return the web image, whose page shows its version and host. Raises ValueError for an invalid version."""
    if not re.fullmatch(r"[A-Za-z0-9_.-]+", version):
        raise ValueError(f"invalid version {version!r}: use letters, digits, dots, dashes and underscores")
    files = busybox_files() | {
        "etc/passwd": b"root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
        "etc/group": b"root:x:0:\nnogroup:x:65534:\n",
        "entry.sh": _ENTRY.replace("{version}", version).encode(),
    }
    return build_image(
        files, {"Entrypoint": ["/bin/sh", "/entry.sh"], "Env": ["PATH=/bin"], "ExposedPorts": {"80/tcp": {}}}
    )


def proxy_image(sources: Mapping[str, str] | None = None) -> Image:
    """Return an image of HAProxy, with the user and the stop signal of the official image.

    `sources` maps the paths of the program and its libraries in the image to files, by default this machine's.
    """
    if sources is None:
        if not HAPROXY.exists():
            raise RuntimeError(f"haproxy is not installed; run {install_advice('haproxy')} as root")
        sources = {"bin/haproxy": str(HAPROXY)} | {path.lstrip("/"): path for path in shared_libraries([str(HAPROXY)])}
    files = busybox_files() | {
        "etc/passwd": b"root:x:0:0:root:/root:/bin/sh\nhaproxy:x:99:99::/:/bin/false\n",
        "etc/group": b"root:x:0:\nhaproxy:x:99:\n",
    }
    files |= {name: Path(source).read_bytes() for name, source in sources.items()}
    config = {"Cmd": ["haproxy", "-v"], "Env": ["PATH=/bin"], "User": "haproxy", "StopSignal": "SIGUSR1"}
    return build_image(files, config, compression_level=1)


def redis_image() -> Image:
    """Return an image of Redis for the tutorial. It keeps its data in /data. Raises OSError if Redis is missing."""
    sources = {"bin/redis-server": str(REDIS)} | {path.lstrip("/"): path for path in shared_libraries([str(REDIS)])}
    files = busybox_files() | {name: Path(source).read_bytes() for name, source in sources.items()}
    server = ["redis-server", "--dir", "/data", "--appendonly", "yes", "--protected-mode", "no"]
    return build_image(files, {"Cmd": server, "Env": ["PATH=/bin"]}, compression_level=1)


def shared_libraries(binaries: Iterable[str]) -> set[str]:
    """Return the paths of the libraries that these programs need, including the dynamic loader."""
    # ldd's status is 1 if one of them is linked statically.
    output = subprocess.run(["ldd", *binaries], capture_output=True, text=True, check=False).stdout
    return set(_LIBRARY.findall(output))


def build_image(files: Mapping[str, bytes | str], config: Mapping[str, Any], *, compression_level: int = 9) -> Image:
    """Return a single-layer image. Each value in `files` is a file's content or a symlink's target."""
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for directory in ("bin", "dev", "etc", "proc", "root", "sys", "tmp", "usr", "var"):
            entry = tarfile.TarInfo(directory)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o1777 if directory == "tmp" else 0o755
            tar.addfile(entry)
        for name in sorted(files):
            content = files[name]
            entry = tarfile.TarInfo(name)
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
                tar.addfile(entry)
            else:
                entry.size = len(content)
                is_program = name.startswith("bin/") or name.endswith(".sh") or content.startswith(b"\x7fELF")
                entry.mode = 0o755 if is_program else 0o644
                tar.addfile(entry, io.BytesIO(content))
    return image_of_layer(raw.getvalue(), config, compression_level=compression_level)


def image_of_layer(archive: bytes, config: Mapping[str, Any], *, compression_level: int = 9) -> Image:
    """Return the image whose only layer is this uncompressed tar archive."""
    layer = gzip.compress(archive, compression_level, mtime=0)
    document = {
        "created": "2026-01-01T00:00:00Z",
        "architecture": ARCHITECTURES.get(platform.machine(), platform.machine()),
        "os": "linux",
        "config": dict(config),
        "rootfs": {"type": "layers", "diff_ids": [_digest(archive)]},
    }
    config_bytes = json.dumps(document, sort_keys=True).encode()
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": {"mediaType": CONFIG_TYPE, "digest": _digest(config_bytes), "size": len(config_bytes)},
        "layers": [{"mediaType": LAYER_TYPE, "digest": _digest(layer), "size": len(layer)}],
    }
    return Image(json.dumps(manifest, sort_keys=True).encode(), config_bytes, layer)


def write_layout(image: Image, path: Path, reference: str) -> None:
    """Write an image as an OCI layout archive."""
    index = {
        "schemaVersion": 2,
        "manifests": [
            {
                "mediaType": MANIFEST_TYPE,
                "digest": image.digest,
                "size": len(image.manifest),
                "annotations": {"org.opencontainers.image.ref.name": reference},
            }
        ],
    }
    files = {
        "oci-layout": b'{"imageLayoutVersion": "1.0.0"}',
        "index.json": json.dumps(index, sort_keys=True).encode(),
        **{f"blobs/sha256/{_digest(b)[7:]}": b for b in (image.manifest, image.config, image.layer)},
    }
    with tarfile.open(path, "w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


def push(image: Image, registry: str, reference: str) -> None:
    """Push an image to a registry's base URL under `repository:tag`. Raises RuntimeError with the registry's answer."""
    repository, _, tag = reference.partition(":")
    base = f"{registry.rstrip('/')}/v2/{repository}"
    for blob in (image.layer, image.config):
        digest = _digest(blob)
        if _request("HEAD", f"{base}/blobs/{digest}")[0] == 200:
            continue
        status, headers = _request("POST", f"{base}/blobs/uploads/", b"")
        if status != 202:
            raise RuntimeError(f"{registry} refused to start a blob upload: status {status}")
        location = headers["Location"]
        url = location if location.startswith("http") else registry.rstrip("/") + location
        status, _ = _request(
            "PUT", f"{url}{'&' if '?' in url else '?'}digest={digest}", blob, "application/octet-stream"
        )
        if status != 201:
            raise RuntimeError(f"{registry} refused blob {digest}: status {status}")
    status, _ = _request("PUT", f"{base}/manifests/{tag or 'latest'}", image.manifest, MANIFEST_TYPE)
    if status != 201:
        raise RuntimeError(f"{registry} refused the manifest: status {status}")


def _request(method: str, url: str, body: bytes | None = None, kind: str = "") -> tuple[int, Mapping[str, str]]:
    request = urllib.request.Request(url, data=body, method=method, headers={"Content-Type": kind} if kind else {})
    try:
        with urllib.request.urlopen(request, timeout=STARTUP_SECONDS_MAX) as response:
            return response.status, dict(response.headers)
    except urllib.error.HTTPError as error:
        return error.code, dict(error.headers)


def _digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def command(*arguments: str) -> list[str]:
    """Return the command line that runs this module with `arguments`."""
    return python_command("-m", "pyswarm.deploy.lab.images", *arguments)


def main() -> None:
    parser = argparse.ArgumentParser(description="build and push the lab's images")
    commands = parser.add_subparsers(dest="command", required=True)
    web = commands.add_parser("build-web", help="the web site of the examples")
    web.add_argument("--version", required=True)
    proxy = commands.add_parser("build-proxy", help="the HAProxy image that serves routes")
    redis = commands.add_parser("build-redis", help="the database of the tutorial")
    for build, tag in ((web, "web:latest"), (proxy, "haproxy:latest"), (redis, "redis:latest")):
        build.add_argument("--out", type=Path)
        build.add_argument("--tag", default=tag)
        build.add_argument("--push", metavar="URL")
    arguments = parser.parse_args()
    try:
        if arguments.command == "build-web":
            image = web_image(arguments.version)
        else:
            image = proxy_image() if arguments.command == "build-proxy" else redis_image()
        if arguments.out is not None:
            write_layout(image, arguments.out, arguments.tag)
        if arguments.push:
            push(image, arguments.push, arguments.tag)
    except (RuntimeError, ValueError, OSError) as error:
        sys.exit(str(error))
    print(image.digest)


if __name__ == "__main__":
    set_up_process()
    main()
