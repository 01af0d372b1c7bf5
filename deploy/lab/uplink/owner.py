"""Find the user who runs `pyswarm lab up`, also behind sudo, and the variables of their shell."""

import os
import pwd
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pyswarm.deploy.lab.rootless import rootless_uid
from pyswarm.deploy.lab.uplink.record import Owner


def calling_user(environment: Mapping[str, str]) -> Owner:
    """`environment` is that of `callers_environment`. Without root, the ids are those in the lab's user namespace."""
    variables = {name: environment[name] for name in ("XDG_CONFIG_HOME", "PYSWARM_CONFIG") if name in environment}
    if (uid := rootless_uid()) is not None:
        return Owner(pwd.getpwuid(uid).pw_name, os.getuid(), os.getgid(), {"HOME": os.environ["HOME"], **variables})

    uid = int(os.environ.get("SUDO_UID", os.getuid()))
    account = pwd.getpwuid(uid)
    home = os.environ.get("HOME", account.pw_dir) if uid == os.getuid() else account.pw_dir
    return Owner(account.pw_name, uid, account.pw_gid, {"HOME": home, **variables})


def callers_environment() -> dict[str, str]:
    """Return this process's variables, and those that sudo has removed, such as HTTPS_PROXY, with the caller's PATH.

    sudo itself still has them: it is the nearest ancestor without SUDO_UID.
    """
    variables, process = dict(os.environ), Path("/proc/self")
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # sudo has exited, or is out of sight
        while "SUDO_UID" in variables:
            process = Path("/proc", re.findall(r"PPid:\s*(\d+)", os.fsdecode((process / "status").read_bytes()))[0])
            entries = os.fsdecode((process / "environ").read_bytes()).split("\0")
            variables = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    return variables | dict(os.environ) | {"PATH": variables.get("PATH", "")}
