"""The supported versions of the Docker API, and the response of `/version`."""

from typing import Any, Final

from pyswarm.proto.version import VERSION

OLDEST: Final = (1, 24)
"""Traefik up to 3.6.0 uses this version without negotiating."""

NEWEST: Final = (1, 52)

UNVERSIONED_OLDEST: Final = (1, 44)
"""A request without a version keeps the fields of this one: scripts and libraries such as dockerode depend on them."""

_RELEASES: Final = (
    ((1, 52), "29.0.0"), ((1, 51), "28.3.0"), ((1, 50), "28.2.0"), ((1, 49), "28.1.0"), ((1, 48), "28.0.0"),
    ((1, 47), "27.2.0"), ((1, 46), "27.0.1"), ((1, 45), "26.0.0"),
    ((1, 44), "25.0.0"), ((1, 43), "24.0.0"), ((1, 42), "23.0.0"), ((1, 41), "20.10.0"), ((1, 40), "19.03.0"),
    (OLDEST, "1.12.0"),
)  # fmt: skip
_GO_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}


def version_text(version: tuple[int, int]) -> str:
    return f"{version[0]}.{version[1]}"


def docker_release(api_version: tuple[int, int]) -> str:
    """Return the Docker release of the served API, with pyswarm's version appended: tools reject versions below 1."""
    own_version = VERSION.replace("+", ".")  # a semantic version has at most one plus sign
    return next(f"{release}+pyswarm.{own_version}" for api, release in _RELEASES if api <= api_version)


def version_json(api_version: tuple[int, int], *, architecture: str, kernel: str, python: str) -> dict[str, Any]:
    details = {
        "ApiVersion": version_text(api_version),
        "MinAPIVersion": version_text(OLDEST),
        "GitCommit": "",
        "GoVersion": f"python{python}",
        "Os": "linux",
        "Arch": _GO_ARCHITECTURES.get(architecture, architecture),
        "KernelVersion": kernel,
    }
    return {
        "Platform": {"Name": "pyswarm"},
        "Components": [
            {"Name": "Engine", "Version": docker_release(api_version), "Details": {**details, "Experimental": "false"}},
            {"Name": "pyswarm", "Version": VERSION},
        ],
        "Version": docker_release(api_version),
        **details,
    }
