"""Image references: normalization, and the errors for invalid ones."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.common.values.image_reference import (
    ImageReference,
    is_pinned_from,
    parse_reference,
    pinned,
    without_digest,
)
from pyswarm.proto.errors import InvalidReference

SHA = "sha256:" + "a1" * 32


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("busybox", "docker.io/library/busybox:latest"),
        ("busybox:1.36", "docker.io/library/busybox:1.36"),
        ("grafana/grafana", "docker.io/grafana/grafana:latest"),
        ("docker.io/busybox", "docker.io/library/busybox:latest"),
        ("index.docker.io/a/b", "docker.io/a/b:latest"),
        ("registry.lab:5000/web:1", "registry.lab:5000/web:1"),
        ("localhost/x", "localhost/x:latest"),
        ("10.77.0.1:5000/a/b/c:v1.0-rc_2", "10.77.0.1:5000/a/b/c:v1.0-rc_2"),
        ("[fd00::1]:5000/x", "[fd00::1]:5000/x:latest"),
        ("LOCALHOST/x", "localhost/x:latest"),
        ("UPPER:5000/x", "upper:5000/x:latest"),
        ("REGISTRY.lab/x", "registry.lab/x:latest"),
        (f"busybox@{SHA}", f"docker.io/library/busybox@{SHA}"),
        (f"r:1/x:2@{SHA}", f"r:1/x:2@{SHA}"),
    ],
)
def test_a_reference_is_normalised(typed: str, meant: str) -> None:
    assert str(parse_reference(typed)) == meant


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        ("", "empty"),
        (" busybox", "white space"),
        ("Web", "capital letters"),
        ("UPPER/case", "invalid reference format: 'UPPER' has capital letters"),
        ("https://r/x", "URL"),
        ("web:", "invalid tag"),
        ("web:-x", "invalid tag"),
        ("web:" + "x" * 129, "invalid tag"),
        ("web@sha256:12", "invalid digest"),
        ("web@", "invalid digest"),
        ("a//b", "lacks a name"),
        ("docker.io/", "lacks a name"),
        ("r:70000/x", "invalid registry host"),
        ("-r.lab/x", "invalid registry host"),
        ("a/b-", "invalid repository name"),
        ("a:b:c", "invalid repository name"),
        ("a" * 64, "image id"),
        ("r.lab/" + "a" * 300, "more than 255"),
    ],
)
def test_the_error_names_the_invalid_part(typed: str, message: str) -> None:
    with pytest.raises(InvalidReference, match=message) as raised:
        parse_reference(typed)
    assert raised.value.remedy


@pytest.mark.long
@given(st.text(max_size=60))
def test_any_text_is_a_reference_or_invalid_and_a_normal_form_is_stable(text: str) -> None:
    try:
        reference = parse_reference(text)
    except InvalidReference:
        return
    assert parse_reference(str(reference)) == reference
    assert parse_reference(reference.familiar) == reference


def test_the_familiar_form_leaves_out_what_is_implied() -> None:
    assert parse_reference("busybox:1").familiar == "busybox:1"
    assert parse_reference("a/b").familiar == "a/b:latest"
    assert parse_reference("library/x/y").familiar == "library/x/y:latest"
    assert ImageReference("r:1", "x", "2").familiar == "r:1/x:2"


def test_a_pinned_reference_keeps_the_tag():
    digest = "sha256:" + "a" * 64
    assert pinned("nginx", digest) == f"nginx:latest@{digest}"
    assert pinned("r:5000/web:1", digest) == f"r:5000/web:1@{digest}"
    assert is_pinned_from(f"r:5000/web:1@{digest}", "r:5000/web:1")
    assert not is_pinned_from(f"r:5000/web:1@{digest}", "r:5000/web:2")
    assert not is_pinned_from("r:5000/web:1", "r:5000/web:1")
    assert without_digest(f"r:5000/web:1@{digest}") == "r:5000/web:1"
    assert without_digest(f"r:5000/web@{digest}") == f"r:5000/web@{digest}", "nothing else identifies the image"
