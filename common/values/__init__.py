"""Parsers and formatters of single values: sizes, durations, ports, signals, names and image references (pure).

A module belongs here if it can work on one value without knowing the spec that holds it. A setting with several fields
belongs in `specs`. This is the lowest of the layers `validation`, `rules`, `specs`, `template` and `values`, of which
each may import only those after it.
"""
