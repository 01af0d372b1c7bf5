"""Reproducible builds set an image's time to the epoch or to Go's zero time, and neither is an age."""

from datetime import datetime

import pytest

from pyswarm.cli.view.images.history import history_rows
from pyswarm.cli.view.images.local_images import StoredImage, image_rows


@pytest.mark.parametrize(
    ("created", "shown"),
    [("0001-01-01T00:00:00Z", "N/A"), ("1970-01-01T00:00:00Z", "N/A"), ("1970-01-01T00:00:01Z", "9 seconds ago")],
)
def test_an_image_without_a_real_time_has_no_age(created: str, shown: str) -> None:
    image = StoredImage("sha256:1", "", (), 0, datetime.fromisoformat(created).timestamp())
    (listed,) = image_rows([image], now=10.0)
    (step,) = history_rows(image.id, {"created": created}, [0], now=10.0, no_trunc=False, human=True)
    assert (listed["CreatedSince"], step["CreatedSince"]) == (shown, shown)


def test_history_skips_a_step_that_is_not_an_object() -> None:
    config = {"history": [None, {"created_by": "ADD"}]}
    (step,) = history_rows("sha256:a", config, [7], now=10.0, no_trunc=False, human=False)
    assert (step["CreatedBy"], step["Size"]) == ("ADD", "7")
