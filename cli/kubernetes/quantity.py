"""Parse Kubernetes quantities: `500m`, `1.5Gi`, `129e6`."""

import re
from fractions import Fraction

_QUANTITY = re.compile(r"\+?([0-9]{0,30})\.?([0-9]{0,30})([KMGTPE]i|[eE][+-]?[0-9]{1,2}|[numkMGTPE]|)")
_FACTORS = {
    **{f"{prefix}i": Fraction(1024**power) for power, prefix in enumerate("KMGTPE", start=1)},
    **{prefix: Fraction(1000) ** power for power, prefix in enumerate(("n", "u", "m", "", *"kMGTPE"), start=-3)},
}
_QUANTITY_MAX = 2**63 - 1


def parse_quantity(text: str) -> Fraction | None:
    """Return the exact value in the base unit (CPUs, bytes); None if `text` is malformed, negative or too large."""
    match = _QUANTITY.fullmatch(text.strip())
    if match is None or not (match[1] or match[2]) or (match[2] and "." not in text):
        return None
    whole, decimals, suffix = match.groups()
    factor = _FACTORS[suffix] if suffix in _FACTORS else Fraction(10) ** int(suffix[1:])
    value = Fraction(int(whole + decimals), 10 ** len(decimals)) * factor
    return value if value <= _QUANTITY_MAX else None
