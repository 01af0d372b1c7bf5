"""Platform selection: which manifest of an index matches this machine."""

import platform

import pytest

from pyswarm.agent_runtime.image.manifest import choose_platform, digest_of, this_architecture


@pytest.mark.parametrize(
    ("machine", "offered", "chosen"),
    [
        pytest.param("x86_64", ["amd64/v3", "amd64"], "amd64", id="not one that needs a newer processor"),
        pytest.param("x86_64", ["amd64/v3", "amd64/v2"], "amd64/v2", id="the least demanding"),
        pytest.param("x86_64", ["amd64", "amd64"], "amd64", id="the first of equals"),
        pytest.param("aarch64", ["arm/v7", "arm64/v9", "arm64/v8"], "arm64/v8", id="64-bit ARM"),
        pytest.param("armv7l", ["arm/v5", "arm/v6", "arm/v7", "arm64/v8"], "arm/v7", id="the best of 32-bit ARM"),
        pytest.param("armv7l", ["arm/v5", "arm/v6"], "arm/v6", id="the next best of 32-bit ARM"),
        pytest.param("riscv64", ["amd64", "riscv64/rva22"], "riscv64/rva22", id="an unknown variant"),
    ],
)
def test_the_variant_is_one_that_the_machine_runs(
    monkeypatch: pytest.MonkeyPatch, machine: str, offered: list[str], chosen: str
) -> None:
    monkeypatch.setattr(platform, "machine", lambda: machine)
    entries = []
    for name in offered:
        architecture, _, variant = name.partition("/")
        where = {"os": "linux", "architecture": architecture} | ({"variant": variant} if variant else {})
        entries.append({"digest": digest_of(name.encode()), "size": len(entries), "platform": where})

    found = choose_platform({"manifests": entries}, "web")

    assert (found.digest, found.size) == (digest_of(chosen.encode()), offered.index(chosen))


def test_a_manifest_without_a_platform_has_the_lowest_priority() -> None:
    """An index may hold a list of an image's parts, or its signature, beside it."""
    image = {"digest": digest_of(b"image"), "platform": {"os": "linux", "architecture": this_architecture()}}
    beside = {"digest": digest_of(b"beside")}
    assert choose_platform({"manifests": [beside, image]}, "web").digest == image["digest"]
    assert choose_platform({"manifests": [beside]}, "web").digest == beside["digest"]
