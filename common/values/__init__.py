"""Parsers and formatters of small values such as sizes, durations, ports, signals and image references (pure)."""
