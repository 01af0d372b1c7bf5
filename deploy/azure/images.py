"""The marketplace images whose Python, C library and architecture are known. `--image` accepts others too."""

from pyswarm.deploy.machines.package_requirements import DEBIAN_12, DEBIAN_13, UBUNTU_24_04, UBUNTU_26_04, Distribution

IMAGES = {
    DEBIAN_12: ("Debian:debian-12:12-gen2:", "Debian:debian-12:12-arm64:"),
    DEBIAN_13: ("Debian:debian-13:13-gen2:", "Debian:debian-13:13-arm64:"),
    UBUNTU_24_04: ("Canonical:ubuntu-24_04-lts:server:", "Canonical:ubuntu-24_04-lts:server-arm64:"),
    UBUNTU_26_04: ("Canonical:ubuntu-26_04-lts:server:", "Canonical:ubuntu-26_04-lts:server-arm64:"),
}
"""The URNs of the x64 image and the Arm image, without a version."""


def distribution_of(image: str) -> Distribution | None:
    return next((distribution for distribution, urns in IMAGES.items() if image.startswith(urns)), None)
