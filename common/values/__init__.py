"""Parsers and formatters of single values: sizes, durations, ports, signals, names and image references (pure).

A module belongs here if it can work on one value without knowing the spec that holds it. A setting with several fields
belongs in `specs`. The layers are `validation`, `rules`, `specs`, `template` and `values`, and each may import only
those after it.
"""
