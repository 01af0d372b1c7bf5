"""Ids: their form, and that every digit is as likely as any other."""

import re
from collections import Counter

import pytest

from pyswarm.common.entropy import ID_LENGTH, SYSTEM_ENTROPY
from pyswarm.common.values.base36 import encode_base36


@pytest.mark.long
def test_an_id_is_25_digits_of_base_36_each_as_likely_as_any_other() -> None:
    ids = [SYSTEM_ENTROPY.new_id() for _ in range(14_400)]
    assert all(re.fullmatch(r"[0-9a-z]{25}", id) for id in ids)
    counts = Counter("".join(ids))
    assert len(counts) == 36
    # 790 are 8 standard deviations. Bytes taken modulo 36 would give 11,250 of the first four digits.
    assert all(abs(count - 10_000) < 790 for count in counts.values())


def test_numbers_are_padded_to_their_length() -> None:
    assert encode_base36(0, 3) == "000"
    assert encode_base36(36**3 - 1, 5) == "00zzz"
    assert len(encode_base36(2**128 - 1, ID_LENGTH)) == ID_LENGTH
