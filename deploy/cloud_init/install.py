#!/usr/bin/python3
"""Install pyswarm on a bare machine from /etc/pyswarm/boot.json, and start pyswarm-boot.service.

    pyswarm-install               what cloud-init runs
    pyswarm-install --wait        exit with 0 once the machine is a node, with 1 and the reason if it has failed
    pyswarm-install URL SHA256    upgrade

Embedded in the user-data (16 kB on AWS): use only the standard library, and defer what can wait.
It runs on cloud-init's Python, which is 3.9 on Amazon Linux 2023 and RHEL 9.
"""

from __future__ import annotations

import glob
import hashlib
import hmac
import http.client
import json
import os
import shutil
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote, urlencode, urlsplit

ETC = Path("/etc/pyswarm")
OUTCOME = Path("/var/lib/pyswarm-boot/outcome")
METADATA = "http://169.254.169.254"
STATE, LABEL = "/var/lib/pyswarm", "pyswarm-data"
APT = ("apt-get", "-qy", "--no-install-recommends", "-oDPkg::Lock::Timeout=300", "-oDpkg::Options::=--force-confold")
DNF = ("dnf", "-qy", "--setopt=install_weak_deps=False", "--setopt=strict=0")
Settings = dict[str, Any]


class Failed(Exception):
    """An error that a retry would not fix."""


def run(*command: str) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=1800)
    if result.returncode:
        raise OSError(f"{command[0]} failed: {(result.stderr or result.stdout)[-400:].strip()}")
    return result.stdout


def retry(what: str, seconds: float, attempt: Callable[[], object]) -> None:
    """The network, disks and new roles may not be ready at first."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            attempt()
            return
        except (OSError, http.client.HTTPException) as error:
            print(f"pyswarm-install: cannot {what}: {error}", flush=True)
            if time.monotonic() + 5 > deadline or (isinstance(error, HTTPError) and error.code in (301, 404)):
                raise Failed(f"cannot {what}: {error}") from error
        time.sleep(5)


def open_url(url: str, headers: dict[str, str], method: str = "GET", body: bytes | None = None) -> Any:
    request = urllib.request.Request(url, body, method=method)
    for name, value in headers.items():
        request.add_unredirected_header(name, value)
    proxies = urllib.request.ProxyHandler({} if url.startswith(METADATA) else None)
    tls = ssl.create_default_context()
    tls.verify_flags = ssl.VerifyFlags(0x80000)  # VERIFY_X509_PARTIAL_CHAIN, as curl
    return urllib.request.build_opener(proxies, urllib.request.HTTPSHandler(context=tls)).open(request, timeout=60)


def call_aws(region: str, service: str, path: str, body: bytes | None = None) -> Any:
    """Call as the machine's role, with Signature Version 4."""
    token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "300"}, "PUT").read()
    roles, auth = f"{METADATA}/latest/meta-data/iam/security-credentials/", {"X-aws-ec2-metadata-token": token}
    try:
        role = json.load(open_url(roles + open_url(roles, auth).read().decode().strip(), auth))
    except HTTPError as error:
        raise OSError(f"the machine has no role: {error}") from error
    default = f"https://{service}.{region}.amazonaws.com" + (".cn" if region.startswith("cn-") else "")
    base = os.environ.get("AWS_ENDPOINT_URL", default).rstrip("/")
    method, now = "POST" if body else "GET", time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    digest = hashlib.sha256(body or b"").hexdigest()
    headers = {"host": urlsplit(base).netloc, "x-amz-content-sha256": digest, "x-amz-date": now}
    headers["x-amz-security-token"] = role["Token"]
    names, scope = ";".join(headers), f"{now[:8]}/{region}/{service}/aws4_request"
    canonical = "\n".join([method, quote(path), "", *(f"{n}:{v}" for n, v in headers.items()), "", names, digest])
    key = f"AWS4{role['SecretAccessKey']}".encode()
    to_sign = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    for part in (*scope.split("/"), to_sign):
        key = hmac.digest(key, part.encode(), "sha256")
    signed = f"Credential={role['AccessKeyId']}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
    return open_url(base + quote(path), {**headers, "authorization": f"AWS4-HMAC-SHA256 {signed}"}, method, body)


def open_artefact(settings: Settings, url: str) -> Any:
    cloud = settings.get("cloud", {})
    if url.startswith("s3://") and settings["provider"] == "aws":
        return call_aws(cloud["region"], "s3", url.removeprefix("s3:/"))
    if not url.startswith(("https://", "http://")):
        raise Failed("the package URL must begin with https://, http:// or, on AWS, s3://")
    # Send the token only to the deployment's storage account.
    if settings.get("artefact_is_private") and urlsplit(url)[:2] == urlsplit(settings["artefact"])[:2]:
        query = {"api-version": "2018-02-01", "resource": "https://storage.azure.com/", "client_id": cloud["client_id"]}
        token = json.load(
            open_url(f"{METADATA}/metadata/identity/oauth2/token?{urlencode(query)}", {"Metadata": "true"})
        )
        return open_url(url, {"Authorization": f"Bearer {token['access_token']}", "x-ms-version": "2023-11-03"})
    return open_url(url, {})


def fetch(settings: Settings, url: str, sha256: str, file: Path) -> None:
    def attempt() -> None:
        with open_artefact(settings, url) as response:
            file.write_bytes(response.read())

    name = url.partition("?")[0]
    retry(f"fetch {name}", settings.get("wait_seconds", 900) * 2 / 3, attempt)
    if (actual := hashlib.sha256(file.read_bytes()).hexdigest()) != sha256:
        raise Failed(f"{name} has the SHA-256 {actual}, not {sha256}. Check SHA256SUMS.")


def add_packages(*packages: str, seconds: float = 60) -> None:
    """Skip recommended packages: drbd-utils would bring a mail server."""

    def attempt() -> None:
        if not shutil.which("apt-get"):
            run(*DNF, "install", *packages)
            return
        try:
            run(*APT, "--allow-downgrades", "install", *packages)
        except OSError:
            update_package_lists()  # a new machine has none
            run(*APT, "--allow-downgrades", "install", *packages)

    retry("install packages", seconds, attempt)


def update_package_lists() -> None:
    try:
        run(*APT, "update")
    except OSError as error:  # one broken source is enough
        print(f"pyswarm-install: continuing with apt's other sources: {error}", flush=True)


def add_optional(*packages: str) -> None:
    """One at a time: apt installs nothing if one is unavailable."""
    options = ["--no-upgrade"] if shutil.which("apt-get") else []
    for package in packages:
        try:
            add_packages(*options, package, seconds=0)
        except Failed:
            print(f"pyswarm-install: continuing; install {package} later", flush=True)


def install(settings: Settings, url: str, sha256: str) -> None:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        file = Path(folder, "pyswarm.deb")
        fetch(settings, url, sha256, file)
        has_apt, is_deb = shutil.which("apt-get"), file.read_bytes().startswith(b"!<arch>")
        if is_deb and not has_apt:
            raise Failed("a .deb needs apt, which this image lacks. Use the tarball.")
        add_optional("apparmor" if has_apt else "tar", "btrfs-progs", "drbd-utils")
        if is_deb:
            add_packages(str(file))
        else:
            if not {"libnftables.so.1", "libseccomp.so.2"} <= set(run("ldconfig", "-p").split()):
                add_packages(*(("libnftables1", "libseccomp2") if has_apt else ("nftables", "libseccomp")))
            run("tar", "-xzf", str(file), "-C", folder)
            run(f"{folder}/pyswarm/install")


def data_device(patterns: list[str]) -> tuple[str, bool]:
    """Return the disk, and whether it is blank. Disks with other data are skipped."""
    for device in (path for pattern in patterns for path in sorted(glob.glob(pattern))):
        probe = subprocess.run(["/sbin/blkid", "-po", "export", device], capture_output=True, text=True, timeout=60)
        if f"LABEL={LABEL}" in probe.stdout.split():
            return device, False
        if probe.returncode == 2 and not probe.stderr and "-part" not in Path(device).name:
            return device, True
    raise OSError(f"no blank disk matches {' '.join(patterns)}")


def mount_data(patterns: list[str]) -> None:
    retry("find the data volume", 300, lambda: data_device(patterns))
    device, is_blank = data_device(patterns)
    if is_blank:
        run("mkfs.ext4", "-q", "-L", LABEL, device)
    os.makedirs(STATE, exist_ok=True)
    if LABEL not in Path("/etc/fstab").read_text():
        options = "noatime,nofail,x-systemd.required-by=pyswarmd.service,x-systemd.before=pyswarmd.service"
        with open("/etc/fstab", "a") as table:
            table.write(f"\nLABEL={LABEL} {STATE} ext4 {options} 0 2\n")
    run("mount", "-o", "noatime", device, STATE)


def signal_failure(settings: Settings, reason: str) -> None:
    OUTCOME.parent.mkdir(parents=True, exist_ok=True)
    OUTCOME.write_text(f"{reason}\n")
    cloud = settings.get("cloud", {})
    if settings["provider"] == "aws" and cloud.get("stack"):
        token = open_url(f"{METADATA}/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"}, "PUT").read()
        vm_id = open_url(f"{METADATA}/latest/meta-data/instance-id", {"X-aws-ec2-metadata-token": token}).read()
        call = {"Action": "SignalResource", "Version": "2010-05-15", "Status": "FAILURE", "UniqueId": vm_id}
        body = urlencode({**call, "StackName": cloud["stack"], "LogicalResourceId": cloud["resource"]}).encode()
        retry("signal the stack", 60, lambda: call_aws(cloud["region"], "cloudformation", "/", body))


def first_boot(settings: Settings) -> None:
    try:
        if settings.get("data_devices") and not os.path.ismount(STATE):
            mount_data(settings["data_devices"])
        install(settings, settings["artefact"], settings["sha256"])
        run("/opt/pyswarm/bin/python3", "-I", "-m", "pyswarm.deploy.boot.service", "enable")
    except (Failed, OSError, ValueError, LookupError, subprocess.TimeoutExpired) as error:
        print(f"pyswarm-install: {error}", flush=True)
        signal_failure(settings, str(error))
        raise Failed("setup failed. Fix the cause, then replace the machine or run pyswarm-install.") from error


def wait(seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not (outcome := OUTCOME.read_text().strip() if OUTCOME.exists() else ""):
        if time.monotonic() > deadline:
            raise Failed("this machine has not joined yet. See: journalctl -u pyswarm-boot")
        time.sleep(1)
    if outcome != "ok":
        raise Failed(outcome)


def main(args: list[str]) -> None:
    settings = json.loads((ETC / "boot.json").read_text())
    lines = (ETC / "boot.env").read_text().splitlines() if (ETC / "boot.env").exists() else []
    os.environ.update(line.partition("=")[::2] for line in lines if "=" in line and line[0].isalpha())
    os.environ["DEBIAN_FRONTEND"] = "noninteractive"
    if not args:
        first_boot(settings)
    elif args == ["--wait"]:
        wait(2 * settings.get("wait_seconds", 900))
    elif len(args) == 2:
        install(settings, *args)
    else:
        raise Failed(__doc__)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (Failed, OSError, ValueError) as failure:
        sys.exit(f"pyswarm-install: {failure}")
