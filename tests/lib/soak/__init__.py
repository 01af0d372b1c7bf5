"""A year of a cluster's life in cycles of identical work. After the warm-up, nothing may grow with the cycles.

`run.py` drives the cycles: `clock.py` advances the time, `workloads.py` and `maintenance.py` do the work, and
`sampler.py` measures the quiet cluster. `verdict.py` judges the samples, with the bounds of `rules.py`.
"""
